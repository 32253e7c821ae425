// Lists the members' recent events, newest first.

import { TIME, byId, fromTemplate, setText, syncChildren } from "./dom.js";

const DAY = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });

export function drawTimeline(events) {
  const today = new Date().toDateString();
  const create = () => fromTemplate("event-template").firstElementChild;
  const shown = events.filter((event) => event.tag !== "setup").reverse();
  byId("no-events").hidden = events.length > 0;
  syncChildren(byId("events"), shown, (event) => event.id, create, (row, event) => {
    const date = new Date(event.time_ms);
    const day = date.toDateString() === today ? "" : `${DAY.format(date)} `;
    row.dataset.kind = event.kind;
    row.classList.toggle("loss", event.tag === "loss");
    row.querySelector("time").dateTime = date.toISOString();
    setText(row.querySelector("time"), day + TIME.format(date));
    setText(row.querySelector(".kind"), event.kind);
    setText(row.querySelector(".text"), event.text);
  });
}
