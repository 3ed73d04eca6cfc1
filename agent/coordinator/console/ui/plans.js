// Rollouts, scaling and shards.

import { h } from "./dom.js";
import { clock, count, percent, plural } from "./format.js";
import { badge, bar, number, table } from "./parts.js";

const PHASES = { running: "plain", paused: "warn", done: "good", back: "bad" };
const LABELS = { back: "rolled back", begun: "started", done: "completed" };

/** Statistical evidence that the new version is worse, as a percentage of the rollback threshold. */
function evidence(value, threshold) {
  const share = Math.min(Math.max(value, 0) / threshold, 1);
  return bar(share, percent(share), "warn");
}

export function rollouts(view) {
  if (!view.rollouts.length) return [h("p", { class: "note" }, "No rollouts. Start one with ", h("code", {}, "pilotfish rollout start SERVICE NEW"))];
  return [h("div", { class: "cards" }, view.rollouts.map((row) => {
    const going = row.phase === "running" || row.phase === "paused";
    const steps = Array.from({ length: row.steps }, (_, at) => (row.phase === "back" ? "bad" : at + 1 < row.step || row.phase === "done" ? "past" : at + 1 === row.step ? "now" : ""));
    const button = (action, text, tone) => h("button", { type: "button", key: action, class: tone, "data-order": `/v1/rollouts/${encodeURIComponent(row.service)}/${action}`, "data-what": `${text}: ${row.service}` }, text);
    return h("article", { class: "card", key: row.service },
      h("h3", {}, `${row.service} → ${row.to}`, badge(LABELS[row.phase] ?? row.phase, PHASES[row.phase]), h("span", { class: "dim right" }, `${percent(row.share)} of traffic`)),
      h("div", { class: "steps", role: "img", "aria-label": `step ${row.step} of ${row.steps}` }, steps.map((name) => h("span", { class: name }))),
      h("p", { class: "note" }, row.now || "–"),
      h("p", { class: "note" }, "Evidence of a regression (100 % fails the rollout):"),
      h("p", { class: "note" }, "errors", evidence(row.evidence.errors, row.evidence.threshold), "latency", evidence(row.evidence.slow, row.evidence.threshold)),
      (going || row.share > 0) && h("div", { class: "actions" },
        going && (row.phase === "running" ? button("pause", "Pause") : button("resume", "Resume")), going && button("next", "Skip to next step"),
        button("back", "Roll back", "bad")),
      h("details", {}, h("summary", {}, "History"), h("ul", { class: "reasons" }, row.history.toReversed().map((one) =>
        h("li", { key: `${one.at}` }, `${clock(one.at)} ${LABELS[one.action] ?? one.action} (${one.actor}), ${percent(one.share)}${one.reason ? `: ${one.reason}` : ""}`)))));
  }))];
}

export function scaling(view) {
  if (!view.scaling.length) return [h("p", { class: "note" }, "No scaling policies. Add one with ", h("code", {}, "pilotfish scaling set SERVICE"))];
  return [h("div", { class: "cards" }, view.scaling.map((row) =>
    h("article", { class: "card", key: row.service },
      h("h3", {}, row.service,
        row.current === row.replicas ? badge(plural(row.current, "replica"), "good") : badge(`${row.current} → ${plural(row.replicas, "replica")}`, "warn"),
        !row.apply && badge("dry run", "gone"),
        row.price_hour !== null && h("span", { class: "dim right" }, `${row.price_hour.toFixed(2)} per hour`)),
      row.load !== null && h("p", { class: "note" }, `load ${count(row.load)}${row.predicted_load !== null ? `, forecast ${count(row.predicted_load)}` : ""}`),
      h("ul", { class: "reasons" }, row.reasons.map((text) => h("li", { key: text }, text))),
      row.history.length > 0 && h("details", {}, h("summary", {}, "Decisions"), h("ul", { class: "reasons" }, row.history.slice(-20).toReversed().map((one) =>
        h("li", { key: `${one.at}` }, `${clock(one.at)} ${one.before} → ${one.replicas}${one.applied ? "" : " (not applied)"}: ${one.error || one.reasons.join("; ")}`)))))))];
}

/** A stable colour for each agent. */
function hue(name) {
  let sum = 7;
  for (const letter of name) sum = (sum * 31 + letter.codePointAt(0)) % 65521;
  return { "--hue": ((sum * 137.508) % 360).toFixed(0) }; // the golden angle gives similar names distinct colours
}

export function shards(view) {
  if (!view.shards.length) return [h("p", { class: "note" }, "No service has shards.")];
  return [h("div", { class: "cards" }, view.shards.map((set) =>
    h("article", { class: "card", key: set.name },
      h("h3", {}, set.name, badge(set.mode, "plain"), set.moving > 0 && badge(`${set.moving} slices moving`, "warn"), set.pinned > 0 && badge(`${set.pinned} poison keys`, "bad"),
        h("span", { class: "dim right" }, `imbalance ${percent(set.imbalance)}, map version ${set.version}`)),
      h("div", { class: "slots", role: "img", "aria-label": `${plural(set.slices.length, "slice")} of ${plural(set.members.length, "agent")}` }, set.slices.slice(0, 400).map((one) =>
        h("span", { class: one.to.length > 0 && "moving", title: `${one.start} to ${one.end}: ${one.owners.join(", ") || "unassigned"}`, style: { ...hue(one.owners[0] ?? ""), "--part": String(one.end - one.start) } }))),
      table(`Owners of ${set.name}`, ["agent", "status", "keys", "#load", "#requests/s"], set.members.map((row) =>
        h("tr", { key: row.id },
          h("th", { scope: "row" }, h("span", { class: "key", style: hue(row.id) }), row.id),
          h("td", {}, row.up ? badge("up", "good") : badge(row.state, "bad")),
          h("td", {}, bar(row.keys, percent(row.keys))), number(percent(row.load)), number(count(row.requests_per_s))))),
      set.plans.length > 0 && h("details", {}, h("summary", {}, "Rebalancing history"), h("ul", { class: "reasons" }, set.plans.toReversed().map((one) =>
        h("li", { key: `${one.version}` }, `${clock(one.at)} ${one.plan.reason}: ${one.plan.moves.length} moves, imbalance ${percent(one.plan.imbalance_before)} → ${percent(one.plan.imbalance_after)}`)))))))];
}
