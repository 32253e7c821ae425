// The window of the log that all members' bars share.
//
// The axis is linear, and zooms to the part of the log in which the members differ, however long the log is. It stays
// still while the bars grow into its free space, and moves only if something no longer fits or has become too small.

import { roundUp } from "./dom.js";

const MIN_ENTRIES = 10;
const MARGIN_BEFORE = 0.3;
const MARGIN_AFTER = 0.5;
const ZOOM_IN_FACTOR = 3;
const ZOOM_IN_AFTER_MS = 4000;

export class Axis {
  from = 0;
  to = 0;
  #tooWideSince = null;

  /** Make the seqs from `low` to `high` visible. */
  fit(low, high, now) {
    const content = Math.max(high - low, MIN_ENTRIES);
    const step = roundUp(content / 10);
    const from = Math.max(0, Math.floor((high - content * (1 + MARGIN_BEFORE)) / step) * step);
    const to = Math.ceil(Math.max(high + content * MARGIN_AFTER, from + content) / step) * step;
    const isTooWide = this.to - this.from > ZOOM_IN_FACTOR * (to - from);
    this.#tooWideSince = isTooWide ? (this.#tooWideSince ?? now) : null;
    const fits = (low > this.from || this.from === 0) && high < this.to;
    if (!fits || (isTooWide && now - this.#tooWideSince >= ZOOM_IN_AFTER_MS)) {
      [this.from, this.to, this.#tooWideSince] = [from, to, null];
    }
  }

  /** Return the position of a seq as a percentage of the width, limited to the window. */
  percent(seq) {
    return Math.min(100, Math.max(0, (100 * (seq - this.from)) / (this.to - this.from)));
  }

  /** Return round seqs in the window, at least 1/`count` of its width apart. */
  ticks(count) {
    const step = roundUp(Math.max(1, (this.to - this.from) / count));
    const ticks = [];
    for (let seq = Math.ceil(this.from / step) * step; seq <= this.to; seq += step) ticks.push(seq);
    return ticks;
  }
}
