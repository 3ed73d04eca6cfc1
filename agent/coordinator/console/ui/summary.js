// Summary tiles and the list of problems.

import { h, sparkline } from "./dom.js";
import { count, ms, percent, plural } from "./format.js";
import { badge } from "./parts.js";

const KEPT = 60;
const rates = [];

const rate = (rows) => rows.reduce((sum, row) => sum + row.requests_per_s, 0);

/** A call between two sidecars is both egress and ingress, so totals cover one direction: egress, unless there is only ingress. */
function traffic(view) {
  const ingress = view.services.filter((row) => row.name === "application");
  const egress = view.services.filter((row) => row.name !== "application");
  return rate(ingress) && !rate(egress)
    ? { direction: "ingress", services: ingress, other: "no egress traffic" }
    : { direction: "egress", services: egress, other: `ingress: ${count(rate(ingress))}/s` };
}

export function observe(view) {
  rates.push(rate(traffic(view).services));
  if (rates.length > KEPT) rates.shift();
}

export function summary(view) {
  const { counts, status } = view;
  const { direction, services, other } = traffic(view);
  const requests = rate(services);
  const errors = services.reduce((sum, row) => sum + row.errors_per_s, 0);
  const cached = view.services.filter((row) => row.hit_ratio !== null);
  const asked = rate(cached);
  const slowest = view.services.filter((row) => row.p99_ms !== null).sort((a, b) => b.p99_ms - a.p99_ms)[0];
  const replicas = status.replicas.filter((row) => row.answers).length;
  const silent = counts.suspect + counts.dead;
  return [
    tile("agents alive", count(counts.alive + counts.draining), `${count(counts.suspect)} suspect, ${count(counts.dead)} dead${counts.draining ? `, ${count(counts.draining)} draining` : ""}`, silent ? "bad" : "good"),
    tile(`${direction} requests/s`, count(requests), other, "plain", rates),
    tile(`${direction} errors`, percent(requests ? errors / requests : null), `${errors.toFixed(1)} per second`, requests && errors / requests > 0.01 ? "bad" : "good"),
    tile("hit ratio", percent(asked ? cached.reduce((sum, row) => sum + row.requests_per_s * row.hit_ratio, 0) / asked : null), "of cache lookups", "plain"),
    tile("slowest p99", slowest ? `${ms(slowest.p99_ms)} ms` : "–", slowest ? slowest.name : "no requests", "plain"),
    tile("coordinators", `${replicas} of ${status.replicas.length}`, status.leader ? `leader: ${status.leader}` : "no leader", status.leader && replicas === status.replicas.length ? "good" : "bad"),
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
    if (row.state === "dead" || row.state === "suspect") note(row.state === "dead" ? "bad" : "warn", row.state, `${row.id} has not reported for ${Math.round(row.silent_s)} s`);
    else if (row.state === "alive" && !row.ready) note("warn", "not ready", `${row.id}: ${row.why}`);
  }
  for (const row of view.consensus) if (!row.leader) note("bad", "consensus", `${row.group} has no leader`);
  for (const row of view.replication) {
    const lost = row.replicas.filter((peer) => !peer.reachable);
    if (lost.length) note("bad", "replication", `${row.agent} cannot reach ${lost.map((peer) => peer.name).join(", ")}`);
  }
  for (const cell of view.cells) if (cell.problem) note("bad", "replication", `cell ${cell.name}: ${cell.problem}`);
  for (const row of view.network) for (const problem of row.problems.slice(0, 3)) note(problem.severe ? "bad" : "warn", "network", `${row.region}: ${problem.text}`);
  for (const row of view.services) {
    if (row.requests_per_s && row.errors_per_s / row.requests_per_s > 0.01) note("bad", "errors", `${row.name}: ${percent(row.errors_per_s / row.requests_per_s)} of its requests`);
    if (row.short) note("warn", "endpoints", `${row.name}: unavailable endpoints reported by ${plural(row.short, "agent")}`);
  }
  for (const row of view.rollouts) {
    if (row.phase === "paused") note("warn", "rollout", `${row.service} is paused: ${row.now}`);
    for (const [agent, why] of Object.entries(row.refused).slice(0, 3)) note("warn", "rollout", `${agent}: ${why}`);
  }
  for (const row of view.scaling) if (row.history.at(-1)?.error) note("bad", "scaling", `${row.service}: ${row.history.at(-1).error}`);
  return found.slice(0, 12);
}
