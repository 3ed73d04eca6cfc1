// Summary tiles and the list of problems.

import { h, sparkline } from "./dom.js";
import { bytes, count, percent, plural } from "./format.js";
import { TONES } from "./health.js";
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
  const { counts, status, health } = view;
  const { direction, services, other } = traffic(view);
  const requests = rate(services);
  const errors = services.reduce((sum, row) => sum + row.errors_per_s, 0);
  const running = view.agents.filter((row) => row.state === "alive");
  const highest = (field) => Math.max(0, ...running.map((row) => row[field] ?? 0));
  const replicas = status.replicas.filter((row) => row.answers).length;
  const silent = counts.suspect + counts.dead;
  return [
    tile("fleet", health.status, `${plural(health.missed_targets.length, "target")} missed`, TONES[health.status]),
    tile("agents alive", count(counts.alive + counts.draining), `${count(counts.suspect)} suspect, ${count(counts.dead)} dead${counts.draining ? `, ${count(counts.draining)} draining` : ""}`, silent ? "bad" : "good"),
    tile(`${direction} requests/s`, count(requests), other, "plain", rates),
    tile(`${direction} errors`, percent(requests ? errors / requests : null), `${errors.toFixed(1)} per second`, requests && errors / requests > 0.01 ? "bad" : "good"),
    tile("highest agent CPU", percent(highest("process_cpu")), `highest memory: ${bytes(highest("process_memory_bytes"))}`, "plain"),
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
  if (!view.status.store.available) note("bad", "storage", view.status.store.problem);
  const { components, missed_targets } = view.health;
  for (const one of components) for (const text of one.problems) note(TONES[one.state], one.title, text);
  for (const text of missed_targets) if (!components.some((one) => one.problems.includes(text))) note("warn", "target", text);
  for (const cell of view.cells) if (cell.problem) note("bad", "replication", `cell ${cell.name}: ${cell.problem}`);
  for (const row of view.services) {
    if (row.requests_per_s && row.errors_per_s / row.requests_per_s > 0.01) note("bad", "errors", `${row.name}: ${percent(row.errors_per_s / row.requests_per_s)} of its requests`);
  }
  for (const row of view.rollouts) {
    if (row.phase === "paused") note("warn", "rollout", `${row.service} is paused: ${row.now}`);
    for (const [agent, why] of Object.entries(row.refused).slice(0, 3)) note("warn", "rollout", `${agent}: ${why}`);
  }
  return found.slice(0, 12);
}
