// Shard sets: their owners, and the history of moves.

import { h } from "./dom.js";
import { clock, count, percent, plural } from "./format.js";
import { badge, bar, number, table, warnings } from "./parts.js";

const NAMES_MAX = 6;

export function shards({ shards: { shown, total } }) {
  if (!total) return [h("p", { class: "note" }, "No service has shards.")];
  return [
    h("div", { class: "cards" }, shown.map(card)),
    total > shown.length && h("p", { class: "note" }, `${shown.length} of ${total} sets. List all with `, h("code", {}, "pilotfish shards show")),
  ];
}

function card(set) {
  const colours = colours_of(set.members);
  return h("article", { class: "card", key: set.name },
    h("h3", {}, set.name, badge(set.mode, "plain"), set.moving > 0 && badge(`${set.moving} slices moving`, "warn"), set.pinned > 0 && badge(`${set.pinned} poison keys`, "bad"),
      h("span", { class: "dim right" }, `busiest owner: ${times_mean(set.imbalance)} the mean, map version ${set.version}`)),
    warnings(set.warnings),
    h("div", { class: "slots", role: "img", "aria-label": `${plural(set.slices.length, "slice")} of ${plural(set.members.length, "agent")}` }, runs(set.slices).map((run) =>
      h("span", { class: run.is_moving && "moving", title: `${run.start} to ${run.end}: ${run.label}`, style: { ...colours.get(run.owner), "--part": String(run.end - run.start) } }))),
    table(`Owners of ${set.name}`, ["agent", "status", "keys", "#load", "#requests/s"], set.members.map((row) =>
      h("tr", { key: row.id },
        h("th", { scope: "row" }, h("span", { class: "key", style: colours.get(row.id) }), row.id),
        h("td", {}, row.up ? badge("up", "good") : badge(row.state === "alive" ? "not ready" : row.state, "bad")),
        h("td", {}, bar(row.keys, percent(row.keys))), number(row.up ? percent(row.load) : "–"), number(row.up ? count(row.requests_per_s) : "–")))),
    set.plans.length > 0 && h("details", {}, h("summary", {}, "Rebalancing history"), h("ul", { class: "reasons" }, set.plans.toReversed().map((one) =>
      h("li", { key: `${one.version}` }, `${clock(one.at)} ${describe(one.plan)}`)))));
}

const times_mean = (ratio) => `${ratio.toFixed(2)}×`;

/** Spreads the owners evenly over the colour wheel. Neighbours also differ in lightness. */
function colours_of(members) {
  return new Map(members.map((row, index) =>
    [row.id, { "--colour": `hsl(${Math.round(200 + (360 * index) / members.length)} 55% ${index % 2 ? 66 : 46}%)` }]));
}

/** Joins neighbouring slices that look the same. */
function runs(slices) {
  const joined = [];
  for (const { start, end, owners, to } of slices) {
    const run = { start, end, owner: owners[0], label: owners.join(", ") || "unassigned", is_moving: to.length > 0 };
    const last = joined.at(-1);
    if (last?.label === run.label && last.is_moving === run.is_moving) last.end = end;
    else joined.push(run);
  }
  return joined;
}

function describe(plan) {
  const only_in = (side, other) => names(plan.moves.flatMap((move) => move[side].filter((owner) => !move[other].includes(owner))));
  const [from, to] = [only_in("before", "after"), only_in("after", "before")];
  const moves = `${plural(plan.moves.length, "move")}${from && ` from ${from}`}${to && ` to ${to}`}`;
  return `${plan.reason}: ${moves}; busiest owner ${times_mean(plan.imbalance_before)} → ${times_mean(plan.imbalance_after)} the mean`;
}

function names(repeated) {
  const all = [...new Set(repeated)].sort();
  return all.slice(0, NAMES_MAX).join(", ") + (all.length > NAMES_MAX ? ` and ${all.length - NAMES_MAX} more` : "");
}
