// The live page: polls /status and shows the result, or why there is none.

import { drawCharts } from "./charts.js";
import { TIME, byId, setText, syncChildren } from "./dom.js";
import { drawMembers, drawTicks } from "./members.js";
import { drawResources } from "./resources.js";
import { hint, summarize } from "./summary.js";
import { drawTimeline } from "./timeline.js";
import { drawUsage } from "./usage.js";

const POLL_MS = 500;
const SLOW_POLL_MS = 2000;
const TIMEOUT_MS = 4000;
const SIGN_IN_TIMEOUT_MS = 120_000;
const IDLE_RATE = 2; // Someone who types commands stays below this many entries per second.

// The URL is relative for the sake of reverse proxies. fetch() refuses credentials in it, but the browser has them.
const STATUS_URL = Object.assign(new URL("status", location.href), { username: "", password: "" });

let latest = null; // The node and the time of the last status that was shown.

function showSummary(level, headline, explanation) {
  byId("summary").dataset.level = level;
  setText(byId("headline"), headline);
  setText(byId("explanation"), explanation);
  document.title = [headline, byId("cluster-name").textContent, "kvnode"].filter(Boolean).join(" · ");
}

function showHint(parts) {
  byId("hint").hidden = parts.length === 0;
  byId("hint").querySelectorAll("span, code").forEach((element, index) => setText(element, parts[index] ?? ""));
}

/** Backticks in a warning enclose a command. */
function showWarnings(warnings) {
  byId("warnings").hidden = warnings.length === 0;
  setText(byId("warnings-title"), warnings.length === 1 ? "1 warning" : `${warnings.length} warnings`);
  const fill = (parent, tag, texts, update) =>
    syncChildren(parent, [...texts.keys()], String, () => document.createElement(tag), (child, at) => update(child, texts[at]));
  fill(byId("warnings").querySelector("ul"), "li", warnings, (item, text) => fill(item, "span", text.split(/`([^`]+)`/), setText));
}

function show(status) {
  const now = performance.now();
  byId("data").hidden = false;
  setText(byId("cluster-name"), status.cluster_name ?? "");
  setText(byId("source"), `Live from ${status.node}, version ${status.version}`);
  showSummary(...summarize(status));
  showWarnings(status.warnings ?? []);
  const rate = drawCharts(status, now);
  drawMembers(status, rate, now);
  drawResources(status);
  drawUsage(status);
  showHint(hint(status, rate < IDLE_RATE));
  drawTimeline(status.events);
  document.body.classList.remove("stale");
  latest = { node: status.node, date: new Date() };
}

function showFailure(headline, explanation) {
  const time = latest && TIME.format(latest.date);
  document.body.classList.add("stale");
  showSummary("bad", headline, latest ? `${explanation} The data below is stale: it is from ${time}.` : explanation);
  setText(byId("source"), latest ? `Stale since ${time}` : "");
  showHint([]);
}

function request(timeoutMs, credentials = "same-origin") {
  return fetch(STATUS_URL, { cache: "no-store", credentials, signal: AbortSignal.timeout(timeoutMs) });
}

/** The node explains its errors in JSON. A proxy's error page is left out. */
function reasonIn(body) {
  try {
    const { error } = JSON.parse(body);
    return error ? `: ${error}` : "";
  } catch {
    return "";
  }
}

/** A request also times out while the browser asks for a password. One without credentials never opens that dialog. */
async function isWaitingForSignIn() {
  const response = await request(TIMEOUT_MS, "omit").catch(() => null);
  return response?.status === 401;
}

/** Each poll schedules the next one when it is done, so requests never overlap. */
async function poll(timeoutMs = TIMEOUT_MS) {
  const node = latest?.node ?? "the node";
  let [delayMs, nextTimeoutMs] = [document.hidden ? SLOW_POLL_MS : POLL_MS, TIMEOUT_MS];
  let response, body;
  try {
    response = await request(timeoutMs);
    body = await response.text();
  } catch (error) {
    response = null;
    if (error.name === "TimeoutError" && (await isWaitingForSignIn())) nextTimeoutMs = SIGN_IN_TIMEOUT_MS;
  }
  if (response?.status === 401 || nextTimeoutMs === SIGN_IN_TIMEOUT_MS) {
    showFailure("Sign-in required", `Reload the page and enter a user and password that ${node} accepts.`);
    if (response) return; // The user has cancelled the dialog, and another request would open it again.
  } else if (!response) {
    const others = "The other members may still be serving. This page reconnects automatically.";
    showFailure(`No connection to ${node}`, `This page gets its data from ${node}, which does not answer. ${others}`);
  } else if (!response.ok) {
    const headline = response.status === 403 ? "Access denied" : `No status from ${node}`;
    showFailure(headline, `The answer was HTTP ${response.status}${reasonIn(body)}. This page keeps trying.`);
    delayMs = SLOW_POLL_MS;
  } else {
    try {
      show(JSON.parse(body));
    } catch (error) {
      console.error(error);
      showFailure("Unreadable status", "The answer is not a status that this page can show. Try reloading the page.");
    }
  }
  setTimeout(poll, delayMs, nextTimeoutMs);
}

addEventListener("resize", drawTicks);
poll();
