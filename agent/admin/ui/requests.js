// Recent requests that failed or were not cached, with the agent's reason for each.

import { h } from "./dom.js";
import { ago, count, plural } from "./format.js";
import { badge } from "./parts.js";

const TONES = { failed: "bad", rejected: "warn", "not cached": "plain" };

export function requests({ recent }) {
  if (!recent.capacity) return [h("p", { class: "note" }, "No requests are recorded, because ", h("code", {}, "why.recent"), " is 0.")];
  if (!recent.requests) return [h("p", { class: "note" }, "No requests yet.")];
  const scope = `the ${plural(recent.requests, "request")} on record`;
  if (!recent.groups.length) return [h("p", { class: "note" }, `None of ${scope} failed or missed the cache.`)];
  const omitted = recent.omitted_groups ? ` ${plural(recent.omitted_groups, "more reason")} omitted.` : "";
  return [
    h("p", { class: "note" }, `The latest example of each reason, among ${scope}.${omitted} For any other, run `, h("code", {}, "pilotfish why URL")),
    h("div", { class: "card" }, recent.groups.map(group)),
  ];
}

function group({ key, kind, reason, count: times, age_s, latest }) {
  const { method, authority, target } = latest.request;
  return h("details", { class: "request", key },
    h("summary", {},
      badge(latest.status ? `${latest.status} ${kind}` : "no response", TONES[kind]),
      h("span", { class: "name" }, `${method} ${authority}${target}`),
      h("span", { class: "dim right" }, `${count(times)}×, last ${ago(age_s)} ago`),
      h("span", { class: "reason" }, reason)),
    h("dl", {}, latest.steps.map(({ step, at_ms: _, ...fields }) => [h("dt", {}, step), h("dd", {}, describe(fields))])));
}

function describe(fields) {
  return Object.entries(fields)
    .filter(([, value]) => value !== null && value?.length !== 0)
    .map(([name, value]) => `${name}: ${typeof value === "object" ? JSON.stringify(value) : value}`)
    .join(", ");
}
