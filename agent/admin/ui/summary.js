// Summary tiles.

import { dependencies } from "./dependencies.js";
import { h, sparkline } from "./dom.js";
import { count, median, ms, percent, plural } from "./format.js";
import { isFailing } from "./services.js";

const KEPT = 60;

export class Summary {
  constructor() {
    this.rates = [];
    this.last = null;
    this.ingress = 0;
  }

  /** Egress and ingress request rates since the previous poll. */
  observe(status, now) {
    const ingress = status.services.application?.requests ?? 0;
    const total = Object.values(status.services).reduce((sum, row) => sum + row.requests, 0) - ingress;
    if (this.last && total >= this.last.total && now > this.last.now) {
      const seconds = (now - this.last.now) / 1000;
      this.rates.push((total - this.last.total) / seconds);
      this.ingress = Math.max(ingress - this.last.ingress, 0) / seconds;
      if (this.rates.length > KEPT) this.rates.shift();
    }
    this.last = { total, ingress, now };
  }

  render(view) {
    const { counts, status, self } = view;
    const failing = counts.suspect + counts.dead;
    const troubled = view.members.filter((row) => row.state === "alive" && row.health && row.health.level !== "ok").length;
    const caches = view.members.map((row) => row.cache).filter(Boolean);
    const asked = caches.reduce((sum, row) => sum + row.asked, 0);
    const hits = caches.reduce((sum, row) => sum + row.hits, 0);
    const endpoints = view.services.flatMap((service) => service.endpoints);
    const usable = endpoints.filter((row) => row.condition === "usable" || row.condition === "throttled").length;
    const guards = view.services.flatMap((service) => [service, ...service.route_breakers]);
    const breakers = guards.filter((one) => one.breaker === "open").length;
    const probing = [...guards, ...endpoints].filter((one) => one.breaker === "half-open").length;
    const empty = view.services.filter((service) => !service.endpoints.length).length;
    const erring = endpoints.filter(isFailing).length;
    const faults = [
      erring > 0 && `${count(erring)} failing`,
      endpoints.length > usable && `${count(endpoints.length - usable)} unavailable`,
      breakers > 0 && plural(breakers, "open breaker"),
      probing > 0 && `${plural(probing, "breaker")} awaiting a probe`,
      empty > 0 && `${plural(empty, "service")} with none`,
    ].filter(Boolean);
    const rtt = median(view.members.map((row) => row.rtt_ms).filter((value) => value !== null));
    const found = [];
    if (view.clustered) {
      found.push(tile("members alive", count(counts.alive), `${count(counts.suspect)} suspect, ${count(counts.dead)} dead, ${count(counts.left)} left`, counts.dead ? "bad" : failing ? "warn" : "good"));
      found.push(tile("unhealthy members", count(failing + troubled), failing + troubled ? "see members" : "all healthy", failing ? "bad" : troubled ? "warn" : "good"));
      found.push(tile("median round trip", `${ms(rtt)} ms`, self.health_score ? `local health degraded: score ${self.health_score}` : "local health is good", self.health_score ? "warn" : "good"));
    }
    found.push(tile("egress requests/s", this.rates.length ? count(this.rates.at(-1)) : "–", `ingress: ${count(this.ingress)}/s, ${count(status.in_flight)} in flight`, "plain", this.rates));
    found.push(tile("hit ratio", percent(asked ? hits / asked : null), view.clustered ? "of all members' caches" : "of this agent's cache", "plain"));
    found.push(tile("endpoints usable", `${count(usable)} of ${count(endpoints.length)}`, faults.join(", ") || (usable ? "all available" : "none configured"), endpoints.length > usable || breakers || erring ? "bad" : probing ? "warn" : usable && !empty ? "good" : "plain"));
    const needed = dependencies(status);
    const down = needed.filter((one) => !one.is_up).map((one) => one.name);
    if (needed.length) {
      found.push(tile("dependencies", `${count(needed.length - down.length)} of ${count(needed.length)}`, down.length ? `failing: ${down.join(", ")}` : "all reachable", down.length ? "bad" : "good"));
    }
    return found;
  }
}

function tile(name, value, note, tone, line) {
  return h("div", { class: `tile ${tone}`, key: name },
    h("span", { class: "label" }, name), h("strong", {}, value), line && line.length > 1 && sparkline(line), h("span", { class: "dim" }, note));
}
