// The ten components, and the measurements beside their targets. The coordinator decides every state.

import { h, sparkline } from "./dom.js";
import { badge, table, warnings } from "./parts.js";

export const TONES = { healthy: "good", degraded: "warn", failing: "bad", off: "gone" };

export function components({ health }) {
  return health.components.map((one) =>
    h("a", { class: `tile ${TONES[one.state]}`, key: one.name, href: `#${one.panel}`, title: one.problems.join("\n") },
      h("span", { class: "name" }, one.title),
      badge(one.state, TONES[one.state]),
      h("strong", {}, one.summary)));
}

export function problems({ health }) {
  return [h("ul", { class: "card troubles", tabindex: "0", "aria-label": "Problems" }, (health.problems ?? []).map(({ source, state, text }) =>
    h("li", { key: `${source} ${text}` }, badge(source, TONES[state]), h("span", {}, text))))];
}

/** A tile links to a panel, which must therefore show why the tile is not green. */
export function problems_of_panel({ health }, panel) {
  return warnings(health.components.filter((one) => one.panel === panel).flatMap((one) => one.problems));
}

function cell(reading) {
  const past = [...reading.history, reading.value];
  const value = reading.met === null ? reading.text : badge(reading.text, reading.met ? "good" : "bad");
  return h("td", { title: reading.service },
    h("div", { class: "reading" }, h("span", {}, value), past.length > 1 && sparkline(past)));
}

function objective(readings) {
  const own = Object.values(readings).filter((one) => one.target !== null);
  const text = own.map((one) => `${one.title} ${one.target_text}`).join(", ");
  return h("td", { class: "dim", colspan: 3 }, `own objective: ${text || "none"}`);
}

export function targets({ health }) {
  const fleet = health.scopes[0].readings;
  const row = (key, name, cells) => h("tr", { key }, h("th", { scope: "row" }, name), cells);
  const wanted = row("target", "target", Object.values(fleet).map((one) => h("td", {}, one.target_text)));
  const measured = health.scopes.map(({ kind, name, readings }) => {
    const label = kind === "fleet" ? name : `${kind} ${name}`;
    return row(label, label, [...Object.values(readings).map(cell), kind === "service" && objective(readings)]);
  });
  const heads = ["", ...Object.values(fleet).map((one) => one.title)];
  return [h("article", { class: "card" }, table("Measurements and targets", heads, [wanted, ...measured]))];
}
