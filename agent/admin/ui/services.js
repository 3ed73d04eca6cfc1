// Services and their endpoints' health, as seen by this agent and its peers.

import { h } from "./dom.js";
import { count, ms } from "./format.js";
import { BREAKER_TONES, badge, bar, number, table } from "./parts.js";

export function services(view) {
  if (!view.services.length) return [h("p", { class: "note" }, "No services are configured.")];
  return view.services.map((service) => card(service, view.clustered));
}

function card(service, clustered) {
  const slowest = Math.max(...service.endpoints.map((row) => row.latency_ms ?? 0), 1);
  const heads = ["endpoint", "status", "breaker", "latency ms", "#in flight", "#attempts", "#failed", "zone", "source"];
  if (clustered) heads.push("peer reports");
  return h("article", { class: "card", key: `service ${service.name}` },
    h("h3", {}, service.name,
      h("span", { class: "dim" }, service.policy),
      service.breaker !== "closed" && badge(`service breaker ${service.breaker}`, BREAKER_TONES[service.breaker]),
      service.route_breakers.map(({ route, breaker }) => badge(`route breaker ${breaker}: ${route}`, BREAKER_TONES[breaker])),
      service.panic && badge("panic: health is ignored", "bad"),
      h("span", { class: "dim right" }, `in flight ${count(service.in_flight)} of ${count(service.concurrency_limit)}`)),
    service.endpoints.length
      ? table(`Endpoints of ${service.name}`, heads, service.endpoints.map((row) => endpoint(row, slowest, clustered)))
      : h("p", { class: "note" }, "No endpoints."));
}

const FAILING_AFTER = 5;

/** An endpoint that is not ejected, such as a service's only one, can still fail every request. */
export function isFailing(row) {
  return row.condition === "usable" && row.breaker === "closed" && row.consecutive_failures >= FAILING_AFTER;
}

function condition(row) {
  if (isFailing(row)) return [`failed ${count(row.consecutive_failures)} in a row`, "bad"];
  if (row.condition === "usable" && row.breaker === "half-open") return ["will probe on the next request", "warn"];
  const label = row.condition === "ejected" ? `ejected ${row.ejected_for_s.toFixed(0)} s` : row.condition;
  return [label, row.condition === "usable" ? "good" : row.condition === "throttled" ? "warn" : "bad"];
}

function endpoint(row, slowest, clustered) {
  const share = row.requests ? row.failures / row.requests : 0;
  return h("tr", { key: row.address },
    h("th", { scope: "row" }, row.address),
    h("td", {}, badge(...condition(row))),
    h("td", {}, badge(row.breaker, BREAKER_TONES[row.breaker])),
    h("td", {}, row.latency_ms !== null ? bar(row.latency_ms / slowest, ms(row.latency_ms)) : h("span", { class: "dim" }, "not measured")),
    number(count(row.in_flight)),
    number(count(row.requests)),
    number(count(row.failures), share > 0.05 ? "bad-text" : ""),
    h("td", {}, [row.region, row.zone].filter(Boolean).join("/") || "–"),
    h("td", { title: row.origin }, row.origin === "static" ? h("span", { class: "dim" }, "configured") : row.origin),
    clustered && h("td", {}, peers(row.peer_reports)));
}

function peers(told) {
  const open = told.filter((one) => one.breaker !== "closed").length;
  const ejected = told.filter((one) => one.ejected).length;
  if (!open && !ejected) return h("span", { class: "dim" }, "–");
  const names = told.map((one) => one.member).join(", ");
  return h("span", { title: names }, open > 0 && badge(`${open} × breaker not closed`, "warn"), ejected > 0 && badge(`${ejected} × ejected`, "warn"));
}
