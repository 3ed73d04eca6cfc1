// Summary tiles.

import { h, sparkline } from "./dom.js";
import { bytes, clock, count, percent, plural } from "./format.js";
import { TONES } from "./health.js";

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
    tile("fleet", health.status, plural(health.problems?.length ?? 0, "problem"), TONES[health.status]),
    tile("agents alive", count(counts.alive + counts.draining), `${count(counts.suspect)} suspect, ${count(counts.dead)} dead${view.listed_since ? ` since ${clock(view.listed_since)}` : ""}${counts.draining ? `, ${count(counts.draining)} draining` : ""}`, silent || !(counts.alive + counts.draining) ? "bad" : "good"),
    tile(`${direction} requests/s`, count(requests), other, "plain", rates),
    tile(`${direction} errors`, percent(requests ? errors / requests : null), `${errors.toFixed(1)} per second`, !requests ? "plain" : errors / requests > 0.01 ? "bad" : "good"),
    tile("highest agent CPU", percent(running.length ? highest("process_cpu") : null), `highest memory: ${running.length ? bytes(highest("process_memory_bytes")) : "–"}`, "plain"),
    tile("coordinators", `${replicas} of ${status.replicas.length}`, status.leader ? `leader: ${status.leader}` : "no leader", status.leader && replicas === status.replicas.length ? "good" : "bad"),
  ];
}

function tile(name, value, note, tone, line) {
  return h("div", { class: `tile ${tone}`, key: name },
    h("span", { class: "label" }, name), h("strong", {}, value), line && line.length > 1 && sparkline(line), h("span", { class: "dim" }, note));
}
