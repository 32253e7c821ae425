// Helpers for text and elements. All text reaches the page through setText, so it is never parsed as markup.

export const UNKNOWN = "–";
export const TIME = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });

const INTEGER = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const LIST = new Intl.ListFormat("en-GB");

export const byId = (id) => document.getElementById(id);
export const isNumber = Number.isFinite;
export const integer = (value) => (isNumber(value) ? INTEGER.format(value) : UNKNOWN);
export const entries = (count) => `${integer(count)} ${count === 1 ? "entry" : "entries"}`;
export const list = (words) => LIST.format(words);
export const fromTemplate = (id) => byId(id).content.cloneNode(true);

export function size(bytes) {
  if (!isNumber(bytes)) return UNKNOWN;
  const power = Math.max(0, UNITS.findLastIndex((_, each) => bytes >= 1024 ** each));
  return `${Number((bytes / 1024 ** power).toFixed(1))} ${UNITS[power]}`;
}

/** Unchanged text is left alone, because replacing it would clear the user's selection. */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Return the smallest of ..., 0.5, 1, 2, 5, 10, ... that is at least `value`, which must be positive. */
export function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * [1, 2, 5, 10].find((factor) => factor * power >= value);
}

/** Give `parent` one child for each item. A child whose key remains is reused, and so keeps its selection. */
export function syncChildren(parent, items, keyOf, create, update) {
  const keys = items.map((item) => String(keyOf(item)));
  const existing = new Map();
  for (const child of [...parent.children]) {
    if (keys.includes(child.dataset.key) && !existing.has(child.dataset.key)) existing.set(child.dataset.key, child);
    else child.remove();
  }
  items.forEach((item, index) => {
    const child = existing.get(keys[index]) ?? create();
    existing.delete(keys[index]);
    child.dataset.key = keys[index];
    update(child, item);
    if (parent.children[index] !== child) parent.insertBefore(child, parent.children[index] ?? null);
  });
}
