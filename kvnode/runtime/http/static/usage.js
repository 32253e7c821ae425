// Draws the queues, and what fills the memory. The node sends null in place of a name that the viewer may not see.

import { byId, fromTemplate, integer, isNumber, list, setText, size, syncChildren } from "./dom.js";

const LARGEST_SHOWN = 5;
const LIBRARIES = { celery: "Celery", rq: "RQ", sidekiq: "Sidekiq", bullmq: "BullMQ", huey: "huey", stream: "Stream" };
const LEVELS = { "no workers": "bad", paused: "warning", growing: "warning" };
const GROWTH = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, signDisplay: "exceptZero" });

const count = (number, noun) => `${integer(number)} ${noun}${number === 1 ? "" : "s"}`;
const percent = (part, whole) => `${Math.round(100 * Math.min(part / whole, 1))}%`;

/** A row shows its key's `name`, or else its `title`. `shares` are the widths of the two parts of its bar. */
function drawRows(parent, rows) {
  const create = () => fromTemplate("usage-template").firstElementChild;
  syncChildren(parent, [...rows.keys()], String, create, (element, at) => {
    const { name = null, title = "(hidden)", tag = "", level = "", value, shares, about } = rows[at];
    element.dataset.level = level;
    element.querySelector(".label").classList.toggle("plain", name === null);
    element.querySelectorAll("i").forEach((part, index) => (part.style.width = `${100 * (shares[index] || 0)}%`));
    setText(element.querySelector(".label"), name ?? title);
    setText(element.querySelector(".tag"), tag);
    setText(element.querySelector("strong"), value);
    setText(element.querySelector(".about"), about.filter(Boolean).join(" · "));
  });
}

const library = ({ library, resembles, type }) =>
  LIBRARIES[library] ?? (type === "zset" ? "Sorted set" : "List") + (resembles ? ` like ${LIBRARIES[resembles] ?? resembles}'s` : "");
const growth = (row) => isNumber(row.growth_per_s) && `${GROWTH.format(row.growth_per_s)} per second`;

function drawQueues({ queues, possible_queues: possible, has_more_queues: hasMore, uncounted_members: uncounted }) {
  const scope = hasMore ? `The ${queues.length} deepest queues.` : "Waiting jobs, and their growth in the last 10 seconds.";
  const missing = uncounted.length ? ` The workers at ${list(uncounted)} are not counted.` : "";
  const others = possible.length ? " The longest other lists and sorted sets follow, which may be queues too." : "";
  setText(byId("queues").querySelector(".title p"), scope + missing + others);
  const longest = Math.max(...[...queues, ...possible].map((row) => row.depth));
  const rows = queues.map((queue) => ({
    name: queue.group === null ? queue.name : `${queue.name} (group ${queue.group})`,
    title: `(hidden ${queue.number})`,
    tag: queue.state + (queue.is_cache ? ", evictable" : ""),
    level: queue.is_cache ? "bad" : LEVELS[queue.state],
    value: count(queue.depth, "job"),
    shares: [queue.depth / longest],
    about: [
      `${library(queue)} in database ${queue.db}`,
      growth(queue),
      `${count(queue.waiting_workers, "worker")} waiting, ${integer(queue.busy_workers)} busy`,
    ],
  }));
  const possibleRows = possible.map((row) => ({
    name: row.name,
    tag: "may be a queue",
    value: count(row.depth, "element"),
    shares: [0, row.depth / longest],
    about: [`${library(row)} in database ${row.db}`, growth(row)],
  }));
  drawRows(byId("queues").querySelector("ul"), [...rows, ...possibleRows]);
}

function drawMemory(usage) {
  const tag = (row) => (usage.databases.length > 1 ? `db ${row.db}` : "");
  const figures = ({ keys, bytes, bytes_without_ttl: lasting, cache_bytes: cache }) => ({
    value: size(bytes),
    shares: [lasting / usage.bytes, (bytes - lasting) / usage.bytes],
    about: [
      `${percent(bytes, usage.bytes)} of the data`,
      count(keys, "key"),
      `${percent(lasting, bytes)} without a TTL`,
      cache && `${percent(cache, bytes)} cache`,
    ],
  });
  const prefixes = usage.prefixes.map((row) => ({ name: row.prefix, tag: tag(row), ...figures(row) }));
  if (usage.other_prefixes.keys) prefixes.push({ title: "All others", ...figures(usage.other_prefixes) });
  const largest = usage.largest_keys.slice(0, LARGEST_SHOWN).map((row) => ({
    name: row.key,
    tag: tag(row),
    value: size(row.bytes),
    shares: row.has_ttl ? [0, row.bytes / usage.bytes] : [row.bytes / usage.bytes],
    about: [row.type, row.has_ttl ? "with a TTL" : "no TTL"],
  }));
  drawRows(byId("prefixes"), prefixes);
  drawRows(byId("databases"), usage.databases.map((row) => ({ title: `Database ${row.db}`, ...figures(row) })));
  drawRows(byId("largest"), largest);
}

function describe(usage) {
  if (!usage) return "The keys and queues have not been counted yet.";
  const sample = usage.sampled_keys ? ` Prefixes and TTLs are estimated from a sample of ${integer(usage.sampled_keys)}.` : "";
  return `${count(usage.keys, "key")}, counted ${integer(usage.age_ms / 1000)} s ago.${sample}`;
}

export function drawUsage({ usage, hides_key_names: needsLogin }) {
  const rows = usage ? [...usage.prefixes, ...usage.largest_keys, ...usage.queues, ...usage.possible_queues] : [];
  const hasHidden = rows.some((row) => [row.prefix, row.key, row.name].includes(null));
  byId("names-need-login").hidden = !hasHidden || !needsLogin;
  byId("names-need-rights").hidden = !hasHidden || needsLogin;
  byId("queues").hidden = !usage?.queues.length && !usage?.possible_queues.length;
  byId("memory").querySelectorAll(".columns, .legend").forEach((element) => (element.hidden = !usage?.keys));
  setText(byId("memory").querySelector(".title p"), describe(usage));
  if (usage) {
    drawQueues(usage);
    drawMemory(usage);
  }
}
