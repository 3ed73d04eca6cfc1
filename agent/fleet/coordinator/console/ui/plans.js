// Rollouts and scaling.

import { h } from "./dom.js";
import { clock, count, percent, plural } from "./format.js";
import { badge, bar, warnings } from "./parts.js";

const PHASES = { running: "plain", paused: "warn", done: "good", back: "bad" };
const ACTIONS = { pause: "Pause", resume: "Resume", next: "Skip to next step", back: "Roll back", end: "End and follow the configuration" };
const LABELS = { back: "rolled back", begun: "started", done: "completed" };

/** Statistical evidence that the new version is worse, as a percentage of the rollback threshold. */
function evidence(name, value, threshold) {
  const share = Math.min(Math.max(value, 0) / threshold, 1);
  return h("span", { class: "evidence" }, name, bar(share, percent(share), "warn"));
}

export function rollouts(view) {
  if (!view.rollouts.length) return [h("p", { class: "note" }, "No rollouts. Start one with ", h("code", {}, "pilotfish rollout start SERVICE NEW"))];
  return [h("div", { class: "cards" }, view.rollouts.map((row) => rollout(row, view.caller)))];
}

function rollout(row, caller) {
  const steps = Array.from({ length: row.steps }, (_, at) => (row.phase === "back" ? "bad" : at + 1 < row.step || row.phase === "done" ? "past" : at + 1 === row.step ? "now" : ""));
  const lagging = row.warnings ?? [];
  const share = row.is_ended ? "routing follows the configuration" : `${percent(row.share)} of traffic`;
  return h("article", { class: "card", key: row.service, tabindex: "-1" },
    h("h3", {}, `${row.service} → ${row.to}`, badge(row.state ?? row.phase, row.is_ended ? "gone" : PHASES[row.phase]),
      lagging.length > 0 && badge("not applied everywhere", "warn"),
      h("span", { class: "dim right" }, lagging.length ? `intended: ${share}` : share)),
    h("div", { role: "status", key: "lagging" }, warnings(lagging)),
    h("div", { class: "steps", role: "img", "aria-label": `step ${row.step} of ${row.steps}` }, steps.map((name) => h("span", { class: name }))),
    !row.is_ended && [
      row.now ? h("p", { class: "note" }, row.now) : null,
      h("p", { class: "note" }, "Evidence of a regression (100 % fails the rollout):"),
      h("p", { class: "note" }, evidence("errors", row.evidence.errors, row.evidence.threshold), " ", evidence("latency", row.evidence.slow, row.evidence.threshold)),
      h("div", { class: "actions", key: "actions" }, actions(row, caller)),
    ],
    h("details", { key: "history" }, h("summary", {}, "History"), h("ul", { class: "reasons" }, row.history.toReversed().map((one) =>
      h("li", { key: `${one.at}` }, `${clock(one.at)} ${LABELS[one.action] ?? one.action} (${one.actor}), ${percent(one.share)}${one.reason ? `: ${one.reason}` : ""}`)))));
}

function actions(row, caller) {
  if (!caller.can_operate) return h("button", { type: "button", "data-account": "open" }, "Sign in as an operator to change this");
  return (row.actions ?? []).map((action) => h("button", {
    type: "button",
    key: action,
    class: action === "back" && "bad",
    "data-order": `/v1/rollouts/${encodeURIComponent(row.service)}/${action}`,
    "data-what": `${ACTIONS[action]}: ${row.service}`,
  }, ACTIONS[action]));
}

export function scaling(view) {
  if (!view.scaling.length) return [h("p", { class: "note" }, "No scaling policies. Add one with ", h("code", {}, "pilotfish scaling set SERVICE"))];
  return [h("div", { class: "cards" }, view.scaling.map((row) =>
    h("article", { class: "card", key: row.service },
      h("h3", {}, row.service,
        row.current === row.replicas ? badge(plural(row.current, "replica"), "good") : badge(`${row.current} → ${plural(row.replicas, "replica")}`, "warn"),
        !row.apply && badge("dry run", "gone"),
        row.price_hour !== null && h("span", { class: "dim right" }, `${row.price_hour.toFixed(2)} per hour`)),
      row.load !== null && h("p", { class: "note" }, `load ${count(row.load)}${row.predicted_load !== null ? `, prepared for ${count(row.predicted_load)}` : ""}`),
      h("ul", { class: "reasons" }, row.reasons.map((text) => h("li", { key: text }, text))),
      row.history.length > 0 && h("details", {}, h("summary", {}, "Decisions"), h("ul", { class: "reasons" }, row.history.slice(-20).toReversed().map((one) =>
        h("li", { key: `${one.at}` }, `${clock(one.at)} ${one.before} → ${one.replicas}${one.applied ? "" : " (not applied)"}: ${one.error || one.reasons.join("; ")}`)))))))];
}
