// Draws each member's positions along the shared log axis.

import { Axis } from "./axis.js";
import { byId, entries, fromTemplate, integer, isNumber, setText, syncChildren } from "./dom.js";
import { ownStateOf, stateOf } from "./summary.js";

const LANES = { durable: "durable_seq", committed: "commit_seq", applied: "applied_seq" };
const FETCHED_SHOWN_MS = 60_000;
const LAG_TOLERATED_MS = 1000;
const RECENT_MS = 30_000;
const PIXELS_PER_DIGIT = 9;

const axis = new Axis();
let heads = []; // The end of the cluster's log at recent polls, oldest first.

const numbers = (values) => values.filter(isNumber);

/** Return the last durable seq of the log. A former leader may have later entries, but they may be discarded. */
function headOf(members) {
  const term = Math.max(0, ...numbers(members.map((member) => member.term)));
  const seqs = members.map((member) => (member.term === term ? member.durable_seq : member.commit_seq));
  return Math.max(0, ...numbers(seqs));
}

/** Return how many entries the member lacks, or 0 if they may only be in flight or newer than its report. */
function lagOf(member, head, now) {
  if (!isNumber(member.durable_seq)) return 0;
  const due = heads.findLast((past) => past.at <= now - (member.report_age_ms ?? 0) - LAG_TOLERATED_MS);
  const isBehind = stateOf(member) || (due && member.durable_seq < due.seq);
  return isBehind ? Math.max(0, head - member.durable_seq) : 0;
}

/** Return a map from member ids to the range that each fetched recently. */
function recentlyFetched(status) {
  const ranges = new Map();
  for (const event of status.events) {
    // Other catch-up events name a range that was discarded.
    const isFetch = event.kind === "catch-up" && event.text.startsWith(`${event.member} fetched `);
    if (!isFetch || !isNumber(event.from_seq) || !isNumber(event.to_seq)) continue;
    if (status.time_ms - event.time_ms >= FETCHED_SHOWN_MS) continue; // Both times are on the serving node's clock.
    const earlier = ranges.get(event.member);
    const from = earlier?.to + 1 === event.from_seq ? earlier.from : event.from_seq;
    ranges.set(event.member, { from, to: event.to_seq });
  }
  for (const member of status.members) if (!member.reachable) ranges.delete(member.id);
  return ranges;
}

/** Stretch an element over the entries after seq `after` up to `to`. */
function cover(element, after, to) {
  element.style.left = `${axis.percent(after)}%`;
  element.style.width = `${axis.percent(to) - axis.percent(after)}%`;
}

/** Centre a label on a seq, as far as its parent allows. */
function pin(element, seq) {
  const width = element.offsetWidth;
  element.style.left = `clamp(0px, ${axis.percent(seq)}% - ${width / 2}px, 100% - ${width}px)`;
}

function describe(row, member, status) {
  const isUnknown = !member.reachable && !isNumber(status.term); // A node that is loading asks no one.
  const state = isUnknown ? "unknown" : member.id === status.node ? ownStateOf(member, status) : stateOf(member);
  const role = member.is_learner ? "learner" : (member.reachable && member.role) || "";
  const isLost = !member.reachable && !member.is_learner;
  row.dataset.role = role;
  row.dataset.health = isUnknown ? "unknown" : isLost ? "bad" : state ? "warning" : "good";
  setText(row.querySelector(".id"), member.id);
  setText(row.querySelector(".role"), role);
  setText(row.querySelector(".term"), isNumber(member.term) ? `term ${integer(member.term)}` : "");
  setText(row.querySelector(".state"), state || "ok");
  setText(row.querySelector(".address"), member.address ?? "");
  setText(row.querySelector(".saved"), member.checkpoint_seq ? `checkpoint ${integer(member.checkpoint_seq)}` : "");
}

function draw(row, member, lag, fetched) {
  for (const [lane, field] of Object.entries(LANES)) {
    cover(row.querySelector(`.lane.${lane}`), 0, member[field] ?? 0);
    setText(row.querySelector(`[data-lane=${lane}]`), integer(member[field]));
  }
  const checkpoint = row.querySelector(".checkpoint");
  checkpoint.hidden = !(member.checkpoint_seq > axis.from);
  checkpoint.style.left = `${axis.percent(member.checkpoint_seq ?? 0)}%`;

  const [gap, range, note] = [".gap", ".fetched", ".note"].map((name) => row.querySelector(name));
  gap.hidden = !lag;
  range.hidden = !fetched;
  if (fetched) cover(range, fetched.from - 1, fetched.to);
  note.dataset.kind = lag ? "behind" : fetched ? "fetched" : "";
  if (lag) {
    cover(gap, member.durable_seq, member.durable_seq + lag);
    setText(note, `${entries(lag)} behind`);
    pin(note, member.durable_seq + lag / 2);
  } else if (fetched) {
    const { from, to } = fetched;
    const seqs = from === to ? integer(to) : `${integer(from)} to ${integer(to)}`;
    setText(note, `Fetched ${entries(to - from + 1)}: seq ${seqs}`);
    pin(note, (from - 1 + to) / 2);
  } else {
    setText(note, isNumber(member.durable_seq) ? "" : "Position unknown");
    pin(note, 0);
  }
}

export function drawTicks() {
  if (axis.to === 0) return;
  const ticks = byId("ticks");
  const labelWidth = Math.max(60, PIXELS_PER_DIGIT * (integer(axis.to).length + 2));
  const [box, card] = [ticks, ticks.closest(".card")].map((element) => element.getBoundingClientRect());
  const fitsCard = (seq) => {
    const centre = box.left + (box.width * axis.percent(seq)) / 100;
    return Math.min(centre - card.left, card.right - centre) > (PIXELS_PER_DIGIT * integer(seq).length) / 2;
  };
  const create = () => document.createElement("span");
  syncChildren(ticks, axis.ticks(Math.max(2, box.width / labelWidth)).filter(fitsCard), String, create, (tick, seq) => {
    setText(tick, integer(seq));
    tick.style.left = `${axis.percent(seq)}%`;
  });
}

export function drawMembers(status, rate, now) {
  const { members } = status;
  const head = headOf(members);
  heads = [...heads.filter((past) => now - past.at < RECENT_MS), { at: now, seq: head }];
  const fetched = recentlyFetched(status);
  const highs = members.flatMap((member) => [member.durable_seq, member.commit_seq]);
  const lows = members.flatMap((member) => [member.durable_seq, fetched.get(member.id)?.from - 1]);
  // While writes go on, the recent ones stay in view. Otherwise the entries in flight would look like a large gap.
  const recent = Math.min(head - heads[0].seq, (rate * RECENT_MS) / 1000);
  axis.fit(Math.min(head, head - recent, ...numbers(lows)), Math.max(head, ...numbers(highs)), now);
  byId("members").classList.toggle("zoomed", axis.from > 0);
  drawTicks();
  const create = () => fromTemplate("member-template").firstElementChild;
  syncChildren(byId("members"), members, (member) => member.id, create, (row, member) => {
    describe(row, member, status);
    draw(row, member, lagOf(member, head, now), fetched.get(member.id));
  });
}
