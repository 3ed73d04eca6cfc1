// Services and agents.

import { h, sparkline } from "./dom.js";
import { ago, bytes, clock, count, ms, percent, plural } from "./format.js";
import { badge, bar, number, table, warnings } from "./parts.js";

const KEPT = 60;
const ROWS = 100;
const past = new Map();

export function observe(view) {
  for (const row of view.services) {
    const line = past.get(row.name) ?? past.set(row.name, []).get(row.name);
    line.push(row.requests_per_s);
    if (line.length > KEPT) line.shift();
  }
}

export function services(view) {
  if (!view.services.length) return [h("p", { class: "note" }, "No agent reports a service yet.")];
  const heads = ["service", "#requests/s", "trend", "#errors", "#p50 ms", "#p99 ms", "hit ratio", "#in flight", "#queue", "#agents"];
  return [h("article", { class: "card" }, table("Services", heads, view.services.map((row) => {
    const share = row.requests_per_s ? row.errors_per_s / row.requests_per_s : 0;
    return h("tr", { key: row.name },
      h("th", { scope: "row" }, row.name, row.name === "application" && h("span", { class: "dim" }, " (ingress)")),
      number(row.requests_per_s.toFixed(row.requests_per_s < 10 ? 1 : 0)),
      h("td", {}, sparkline(past.get(row.name) ?? [0])),
      number(percent(share), share > 0.01 ? "bad-text" : ""),
      number(ms(row.p50_ms)), number(ms(row.p99_ms)),
      h("td", {}, bar(row.hit_ratio, percent(row.hit_ratio), "good")),
      number(count(row.in_flight)), number(count(row.queue)), number(count(row.agents)));
  })))];
}

const TONES = { alive: "good", draining: "warn", suspect: "warn", dead: "bad", left: "gone" };

export function agents(view) {
  const wanted = document.getElementById("wanted").value.toLowerCase().split(/\s+/).filter(Boolean);
  const words = (row) => [row.id, row.region, row.zone, row.state, row.version].join(" ").toLowerCase();
  const found = view.agents.filter((row) => wanted.every((word) => words(row).includes(word)));
  const total = Object.entries(view.counts).reduce((sum, [name, number_of]) => (name === "not_ready" ? sum : sum + number_of), 0);
  const regions = Object.entries(view.regions).map(([region, zones]) => `${region}: ${Object.entries(zones).map(([zone, number_of]) => `${zone || "–"} ${count(number_of)}`).join(", ")}`);
  const note = `${count(Math.min(found.length, ROWS))} of ${plural(total, "agent")}${regions.length ? `. ${regions.join("; ")}` : ""}`;
  const caveats = warnings([
    view.listed_since && `The coordinator started at ${clock(view.listed_since)} with an empty memory store, so agents that died before are not listed.`,
    wanted.length && total > view.agents.length && `The filter covers only ${count(view.agents.length)} agents, the unhealthy ones first. GET /v1/agents lists the others.`,
  ].filter(Boolean));
  if (!found.length) return [caveats, h("p", { class: "note" }, total ? "No agents match the filter." : "No agents are connected.")];
  const heads = ["agent", "status", "region", "zone", "agent CPU", "#agent memory", "#host CPU / memory", "#loop lag ms", "#egress/s", "#ingress/s", "#uptime", "version", "configuration"];
  const rows = found.slice(0, ROWS).map((row) =>
    h("tr", { key: row.id },
      h("th", { scope: "row" }, row.id),
      h("td", { class: "status" }, status(row)),
      h("td", {}, row.region), h("td", {}, row.zone),
      is_reporting(row) ? measurements(row, view.at) : h("td", { colspan: 7, class: "dim" }, "no current measurements"),
      h("td", {}, row.version), h("td", {}, h("code", {}, row.config || "–"))));
  return [
    caveats,
    h("p", { class: "note" }, `${note}. Agent CPU is relative to one core. Host usage is the container's if it has limits.`),
    h("article", { class: "card" }, table("Agents", heads, rows)),
  ];
}

const is_reporting = (row) => row.state === "alive" || row.state === "draining";

function status(row) {
  const detail = (text) => h("div", { class: "dim" }, text);
  if (!is_reporting(row)) return [badge(row.state, TONES[row.state]), detail(`last reported ${ago(row.silent_s)} ago`)];
  return row.state === "alive" && !row.ready ? [badge("not ready", "warn"), detail(row.reason)] : badge(row.state, TONES[row.state]);
}

function measurements(row, now) {
  return [
    h("td", {}, bar(row.process_cpu, percent(row.process_cpu), row.process_cpu > 0.9 ? "warn" : "plain")),
    number(row.process_memory_bytes ? bytes(row.process_memory_bytes) : "–"),
    number(`${percent(row.cpu)} / ${percent(row.memory)}`, Math.max(row.cpu, row.memory) > 0.9 ? "bad-text" : ""),
    number(ms(row.loop_lag_ms)), number(count(row.requests_per_s - row.ingress_per_s)), number(count(row.ingress_per_s)),
    number(ago(Math.max(now - row.started_at, 0))),
  ];
}
