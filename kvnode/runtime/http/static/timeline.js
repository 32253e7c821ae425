// Lists the members' recent events, newest first.

import { TIME, byId, fromTemplate, setText, syncChildren } from "./dom.js";

const DAY = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });

// An event's kind is too coarse for these distinctions, so they depend on its sentence.
const says = (event, words) => event.text.startsWith(`${event.member} ${words}`);

/** Leave out the first cluster version of a member that started empty. Only a later one is an upgrade. */
function withoutInitialVersions(events) {
  const empty = new Set();
  return events.filter((event) => {
    if (says(event, "has an empty log")) empty.add(event.member);
    return !(says(event, "is now at cluster version") && empty.delete(event.member));
  });
}

export function drawTimeline(events) {
  const today = new Date().toDateString();
  const create = () => fromTemplate("event-template").firstElementChild;
  byId("no-events").hidden = events.length > 0;
  syncChildren(byId("events"), withoutInitialVersions(events).reverse(), (event) => event.id, create, (row, event) => {
    const date = new Date(event.time_ms);
    const day = date.toDateString() === today ? "" : `${DAY.format(date)} `;
    row.dataset.kind = event.kind;
    row.classList.toggle("loss", says(event, "lost its"));
    row.querySelector("time").dateTime = date.toISOString();
    setText(row.querySelector("time"), day + TIME.format(date));
    setText(row.querySelector(".kind"), event.kind);
    setText(row.querySelector(".text"), event.text);
  });
}
