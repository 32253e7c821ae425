// Draws each member's memory, disk and clients against their limits.

import { UNKNOWN, byId, fromTemplate, integer, isNumber, setText, size, syncChildren } from "./dom.js";

const WARNING_SHARE = 0.9;

/** A gauge's `share` is not a number if its limit is unknown or absent. A full cache is normal, so it is drawn apart. */
function gaugesOf(info) {
  const cache = info.cache_bytes ?? 0;
  return [
    {
      name: "Memory",
      value: size(info.dataset_bytes),
      limit: info.maxmemory_bytes ? `of ${size(info.maxmemory_bytes)}` : "with no limit",
      share: (info.dataset_bytes - cache) / info.maxmemory_bytes,
      cacheShare: cache / info.maxmemory_bytes,
      about: `${cache ? `${size(cache)} is cache. ` : ""}The whole process uses ${size(info.memory_bytes)}`,
    },
    {
      name: "Disk",
      value: info.disk_size_bytes ? size(info.disk_free_bytes) : UNKNOWN,
      limit: info.disk_size_bytes ? `free of ${size(info.disk_size_bytes)}` : "",
      share: info.disk_full ? 1 : 1 - info.disk_free_bytes / info.disk_size_bytes, // A full disk keeps a reserve.
      about: `Log ${size(info.log_bytes)}, checkpoint ${size(info.checkpoint_bytes)}`,
    },
    {
      name: "Clients",
      value: integer(info.connected_clients),
      limit: `of ${integer(info.maxclients)}`,
      share: info.connected_clients / info.maxclients,
      about: `${integer(info.blocked_clients)} in a blocking command or paused`,
    },
  ];
}

function drawGauge(element, { name, value, limit, share, cacheShare, about }) {
  const level = !isNumber(share) ? "none" : share >= 1 ? "bad" : share > WARNING_SHARE ? "warning" : "good";
  element.dataset.level = level;
  const width = (part) => `${isNumber(part) ? 100 * Math.min(part, 1) : 0}%`;
  element.querySelector("i").style.width = width(share);
  element.querySelector(".cache").style.width = width(cacheShare);
  setText(element.querySelector(".name"), name + ({ bad: " full", warning: " nearly full" }[level] ?? ""));
  setText(element.querySelector("strong"), value);
  setText(element.querySelector(".limit"), limit);
  setText(element.querySelector(".about"), about);
}

function whyMissing(member, status) {
  if (!isNumber(status.term)) return `Unknown until ${status.node} has rejoined the cluster.`;
  return member.reachable ? "No report. It is busy, or the cluster's upgrade is not finished." : "Unreachable";
}

export function drawResources(status) {
  const create = (template) => () => fromTemplate(template).firstElementChild;
  syncChildren(byId("resources"), status.members, (member) => member.id, create("resources-template"), (row, member) => {
    const gauges = isNumber(member.resources?.dataset_bytes) ? gaugesOf(member.resources) : [];
    setText(row.querySelector("h3"), member.id);
    setText(row.querySelector(".missing"), gauges.length ? "" : whyMissing(member, status));
    syncChildren(row.querySelector(".gauges"), gauges, (gauge) => gauge.name, create("gauge-template"), drawGauge);
  });
}
