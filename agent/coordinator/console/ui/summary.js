// The figures at the top, and what needs a look.

import { h, sparkline } from "./dom.js";
import { count, ms, percent } from "./format.js";
import { badge } from "./parts.js";

const KEPT = 60;
const rates = [];

export function observe(view) {
  rates.push(view.services.reduce((sum, row) => sum + row.requests_per_s, 0));
  if (rates.length > KEPT) rates.shift();
}

export function summary(view) {
  const { counts, services, status } = view;
  const requests = services.reduce((sum, row) => sum + row.requests_per_s, 0);
  const errors = services.reduce((sum, row) => sum + row.errors_per_s, 0);
  const cached = services.filter((row) => row.hit_ratio !== null);
  const asked = cached.reduce((sum, row) => sum + row.requests_per_s, 0);
  const slowest = services.filter((row) => row.p99_ms !== null).sort((a, b) => b.p99_ms - a.p99_ms)[0];
  const replicas = status.replicas.filter((row) => row.answers).length;
  const silent = counts.suspect + counts.dead;
  return [
    tile("agents alive", count(counts.alive + counts.draining), `${count(counts.suspect)} suspect, ${count(counts.dead)} dead, ${count(counts.draining)} draining`, silent ? "bad" : "good"),
    tile("requests a second", count(requests), "of all agents", "plain", rates),
    tile("errors", percent(requests ? errors / requests : null), `${errors.toFixed(1)} a second`, requests && errors / requests > 0.01 ? "bad" : "good"),
    tile("hit ratio", percent(asked ? cached.reduce((sum, row) => sum + row.requests_per_s * row.hit_ratio, 0) / asked : null), "of what caches were asked", "plain"),
    tile("slowest p99", slowest ? `${ms(slowest.p99_ms)} ms` : "–", slowest ? slowest.name : "no requests", "plain"),
    tile("coordinators", `${replicas} of ${status.replicas.length}`, status.leader ? `${status.leader} leads` : "nobody leads", status.leader && replicas === status.replicas.length ? "good" : "bad"),
  ];
}

function tile(name, value, note, tone, line) {
  return h("div", { class: `tile ${tone}`, key: name },
    h("span", { class: "label" }, name), h("strong", {}, value), line && line.length > 1 && sparkline(line), h("span", { class: "dim" }, note));
}

export function troubles(view) {
  const found = [];
  const note = (tone, word, text) => found.push(h("li", { key: `${word} ${text}` }, badge(word, tone), h("span", {}, text)));
  if (!view.status.store.available) note("bad", "storage", view.status.store.trouble);
  for (const row of view.insights.incidents) if (row.ended_at === null) note("bad", "incident", `${row.id}: the likely cause is ${(row.causes[0] ?? row.symptoms[0]).service}`);
  for (const row of view.insights.predictions.slice(0, 3)) note("warn", "prediction", `${row.agent}: ${row.evidence}`);
  for (const row of view.agents) {
    if (row.state === "dead" || row.state === "suspect") note(row.state === "dead" ? "bad" : "warn", row.state, `${row.id} has been silent for ${Math.round(row.silent_s)} s`);
    else if (row.state === "alive" && !row.ready) note("warn", "not ready", `${row.id}: ${row.why}`);
  }
  for (const row of view.services) {
    if (row.requests_per_s && row.errors_per_s / row.requests_per_s > 0.01) note("bad", "errors", `${row.name}: ${percent(row.errors_per_s / row.requests_per_s)} of its requests`);
    if (row.short) note("warn", "endpoints", `${row.short} agents miss some of ${row.name}`);
  }
  for (const row of view.rollouts) {
    if (row.phase === "paused") note("warn", "rollout", `${row.service} waits for a person: ${row.now}`);
    for (const [agent, why] of Object.entries(row.refused).slice(0, 3)) note("warn", "rollout", `${agent}: ${why}`);
  }
  for (const row of view.scaling) if (row.history.at(-1)?.error) note("bad", "scaling", `${row.service}: ${row.history.at(-1).error}`);
  return found.slice(0, 12);
}
