// Derives the write rate and the mean latencies from the members' cumulative counters, and draws them.

import { UNKNOWN, byId, fromTemplate, isNumber, roundUp, setText } from "./dom.js";

const CURRENT_MS = 5000;
const BUCKET_MS = 2000;
const BUCKETS = 60;
const INTERVAL_MAX_MS = 10_000; // A longer interval, as in a throttled background tab, leaves a gap in the charts.
const FIGURE = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** A ratio of two counters over time. The ratio of the sums weights each sample correctly. */
class Chart {
  #samples = [];
  #latest = null; // The last figure that had samples, and its time.
  #card;
  #unit;

  constructor(id, unit) {
    this.#card = byId(id);
    this.#unit = unit;
    this.#card.append(fromTemplate("chart-template"));
  }

  add(at, total, count) {
    if (!(total >= 0 && count > 0)) return;
    this.#samples.push({ at, total, count });
    this.#latest = { at, value: this.current(at) };
  }

  /** Return the ratio between two times, or NaN if there is no sample. */
  #between(from, to) {
    const samples = this.#samples.filter(({ at }) => at > from && at <= to);
    const sum = (field) => samples.reduce((total, sample) => total + sample[field], 0);
    return sum("total") / sum("count");
  }

  current(now) {
    return this.#between(now - CURRENT_MS, now);
  }

  /** Return the figure and its caption. An idle cluster has no current latency, so an older one is shown as such. */
  #figure(now, sinceStart) {
    if (!this.#latest) return [sinceStart, isNumber(sinceStart) ? `${this.#unit}, since startup` : this.#unit];
    const ageMs = now - this.#latest.at;
    const age = ageMs < 60_000 ? `${Math.floor(ageMs / 1000)} s` : `${Math.floor(ageMs / 60_000)} min`;
    return [this.#latest.value, ageMs < CURRENT_MS ? this.#unit : `${this.#unit}, ${age} ago`];
  }

  draw(now, sinceStart = NaN) {
    const start = (Math.ceil(now / BUCKET_MS) - BUCKETS) * BUCKET_MS;
    this.#samples = this.#samples.filter(({ at }) => at > start);
    const values = Array.from({ length: BUCKETS }, (_, index) =>
      this.#between(start + index * BUCKET_MS, start + (index + 1) * BUCKET_MS),
    );
    const top = roundUp(Math.max(0, ...values.filter(isNumber)) || 1);
    let [line, area] = ["", ""];
    values.forEach((value, index) => {
      if (!isNumber(value)) return;
      const [x, y] = [(100 * index) / (BUCKETS - 1), 100 - (100 * value) / top];
      const isFirst = !isNumber(values[index - 1]);
      line += isFirst ? `M${x} ${y}h0` : `L${x} ${y}`; // "h0" draws a lone sample as a dot.
      area += `${isFirst ? `M${x} 100` : ""}L${x} ${y}${isNumber(values[index + 1]) ? "" : "V100Z"}`;
    });
    const part = (selector) => this.#card.querySelector(selector);
    const [figure, caption] = this.#figure(now, sinceStart);
    part(".line").setAttribute("d", line);
    part(".area").setAttribute("d", area);
    part(".top").hidden = !line;
    setText(part(".top"), `${FIGURE.format(top)} ${this.#unit}`.replace(" entries", ""));
    setText(part(".figure strong"), isNumber(figure) ? FIGURE.format(figure) : UNKNOWN);
    setText(part(".figure span"), caption);
  }
}

const rate = new Chart("rate", "entries/s");
const commit = new Chart("commit", "ms");
const fsync = new Chart("fsync", "ms");
let previous = new Map();
let previousAt = -Infinity;

/** Add what the counters gained since the last poll, redraw the charts, and return the current write rate. */
export function drawCharts(status, now) {
  if (now - previousAt > INTERVAL_MAX_MS) previous = new Map();
  else if (!status.leader && isNumber(status.term)) rate.add(now, 0, (now - previousAt) / 1000);
  for (const member of status.members) {
    const before = previous.get(member.id);
    // Counters start again at a restart.
    if (!before || before.run_id !== member.run_id || !member.reachable) continue;
    const gain = (field) => (member[field] ?? NaN) - (before[field] ?? NaN);
    if (!(gain("uptime_ms") <= INTERVAL_MAX_MS)) continue;
    commit.add(now, gain("commit_total_us") / 1000, gain("commits"));
    fsync.add(now, gain("fsync_total_us") / 1000, gain("fsyncs"));
    // A follower's commit seq jumps when it catches up, so only a member that was already the leader gives the rate.
    if (member.id === status.leader && before.role === "leader") {
      rate.add(now, gain("commit_seq"), gain("uptime_ms") / 1000);
    }
  }
  previous = new Map(status.members.map((member) => [member.id, member]));
  previousAt = now;
  const sum = (field) => status.members.reduce((total, member) => total + (member[field] ?? 0), 0);
  rate.draw(now);
  commit.draw(now, sum("commit_total_us") / 1000 / sum("commits"));
  fsync.draw(now, sum("fsync_total_us") / 1000 / sum("fsyncs"));
  return rate.current(now) || 0;
}
