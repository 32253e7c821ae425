// Describes a status document in words: the headline, each member's state, and a hint on what to try.

import { integer, list } from "./dom.js";

// /status has the names of INFO. The page uses those of `kvnode status`.
const STATE_LABELS = new Map([
  ["cut off", "no quorum"],
  ["no vote", "non-voter"],
  ["set aside", "repairing"],
  ["damage", "corrupt"],
  ["strays", "diverged"],
]);
const BACKLOG_JOBS = 1000; // Even a queue with workers gets a headline if it is this deep, known this long, and not shrinking.
const BACKLOG_MS = 30_000;
const LOOPBACK = /^(127\.|localhost:|\[::1\]:)/;

const isOffline = (member) => /^(loading|set aside)/.test(member.state ?? "");
const isUp = (member) => member.reachable && !isOffline(member);
const ids = (members) => list(members.map((member) => member.id));

/** Capitalize and end one of the node's explanations. A member id at its start keeps its spelling. */
function sentence(text, members) {
  const startsWithId = members.some((member) => text.startsWith(`${member.id} `));
  const start = startsWithId ? text : text.replace(/^./, (letter) => letter.toUpperCase());
  return start.replace(/([^.])$/, "$1.");
}

/** Return the member's problems, or "" if it is healthy. */
export function stateOf(member) {
  if (!member.reachable) return "unreachable";
  const states = (member.state ?? "").split(", ");
  return states.map((state) => STATE_LABELS.get(state) ?? state).join(", ");
}

/** /status calls its own node "loading" during a repair too, and only the explanation tells the two apart. */
export function ownStateOf(member, status) {
  return member.state === "loading" && status.why_no_writes?.includes("repairing") ? "repairing" : stateOf(member);
}

/** Return the worst problem of the queues as a clause, or "". */
function queueProblem(queues) {
  const jobs = (test) => queues.filter(test).reduce((sum, queue) => sum + queue.depth, 0);
  const unserved = jobs((queue) => queue.state === "no workers");
  if (unserved) return `${integer(unserved)} ${unserved === 1 ? "job has" : "jobs have"} no worker`;
  const paused = jobs((queue) => queue.state === "paused");
  if (paused) return `${integer(paused)} ${paused === 1 ? "job is" : "jobs are"} paused`;
  const waiting = jobs((queue) => queue.depth >= BACKLOG_JOBS && queue.observed_ms >= BACKLOG_MS && queue.growth_per_s >= 0);
  return waiting ? `${integer(waiting)} jobs are waiting` : "";
}

/** Return the level (good, warning or bad), the headline and its explanation. */
export function summarize(status) {
  const [level, headline, explanation] = summarizeMembers(status);
  const problem = queueProblem(status.usage?.queues ?? []);
  if (level === "good" && !status.usage) return [level, headline, `${explanation} The queues are still being counted.`];
  if (!problem) return [level, headline, explanation];
  if (level !== "good") return [level, headline, `${explanation} ${problem}.`];
  return ["warning", problem, `See the queues below. The cluster itself is healthy. ${explanation}`];
}

function summarizeMembers(status) {
  const { members, node, leader } = status;
  const voters = members.filter((member) => !member.is_learner);
  const learner = members.find((member) => member.is_learner);
  const quorum = Math.floor(voters.length / 2) + 1;
  const up = voters.filter(isUp).length;
  const why = sentence(status.why_no_writes ?? "", members);
  const own = members.find((member) => member.id === node);
  if (own && isOffline(own)) {
    const next = `This page shows the other members once ${node} has rejoined them.`;
    return ["warning", `${node} is ${ownStateOf(own, status)} its log`, next];
  }
  if (own?.is_learner === null) {
    return ["warning", `${node} is joining the cluster`, why || `${node} is fetching the log, which lists the members.`];
  }
  if (!leader) return ["bad", up < quorum ? "No quorum" : "No leader", why || "The members are holding an election."];
  if (why) return ["bad", "Not accepting writes", why];

  const unreachable = learner?.reachable ? "" : " It is unreachable: start it or remove it.";
  const notes = learner ? [`${learner.id} is a learner and does not vote yet.${unreachable}`] : [];
  const down = voters.filter((member) => !member.reachable);
  const troubled = voters.filter((member) => member.reachable && member.state);
  if (down.length + troubled.length === 0) {
    const disks = voters.length === 1 ? "its disk" : `${quorum} of the ${voters.length} disks`;
    const leading = `${leader} is the leader. It acknowledges a write once the write is on ${disks}.`;
    return ["good", "Healthy", [leading, ...notes].join(" ")];
  }
  const problems = troubled.map((member) => `${member.id} reports “${stateOf(member)}”.`);
  if (down.length) problems.unshift(`${ids(down)} ${down.length === 1 ? "is" : "are"} unreachable.`);
  const count = `${up} of ${voters.length} ${learner ? "voters" : "members"} ${up === 1 ? "is" : "are"} up, and a quorum is ${quorum}.`;
  if (up < quorum) return ["bad", "No quorum", [...problems, count, ...notes].join(" ")];
  return ["warning", "Degraded, but accepting writes", [...problems, count, ...notes].join(" ")];
}

/** Return up to two pairs of a sentence and a command. Only a local cluster without TLS gets commands that stop nodes. */
export function hint(status, isIdle) {
  const { members, node, leader } = status;
  if (!leader || status.why_no_writes || !isIdle) return [];
  const write = ["Send a write from any Redis client and watch it reach every member:", "SET color green"];
  if (location.protocol === "https:" || !members.every((member) => LOOPBACK.test(member.address ?? ""))) return write;
  if (members.some((member) => member.is_learner !== false)) return write;
  const down = members.find((member) => !member.reachable);
  if (down) {
    return [
      `Send writes for ${down.id} to miss:`,
      "SET size large",
      `Then restart ${down.id} and watch it fetch them. After “make run”, the command is`,
      `. .venv/bin/activate && kvnode start --id ${down.id} --data data/${down.id}`,
    ];
  }
  const other = members.find((member) => member.id !== node);
  if (members.length < 3 || members.some(stateOf)) return write;
  const kill = `Then kill ${other.id} and watch it fall behind. After “make run”, the command is`;
  return [...write, kill, `kill -9 $(cat data/${other.id}/lock)`];
}
