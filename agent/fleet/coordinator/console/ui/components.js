// Consensus groups, cache layers, predictive balancing and rooms.

import { h } from "./dom.js";
import { count, ms, percent } from "./format.js";
import { badge, bar, number, table } from "./parts.js";

const LAYERS = { l1: "#L1", peer: "#peers", l2: "#L2", l3: "#L3", miss: "#misses" };

const note = (...text) => h("p", { class: "note" }, text);
const card = (...content) => [h("article", { class: "card" }, content)];
const row = (key, name, ...cells) => h("tr", { key }, h("th", { scope: "row" }, name), ...cells);
const sum = (values) => values.reduce((total, value) => total + value, 0);

export function consensus({ consensus: groups }) {
  if (!groups.length) return [note("No agent is a member of a consensus group.")];
  return card(table("Consensus groups", ["group", "leader", "mode", "#voters", "#can lose", "#term", "#committed"], groups.map((one) =>
    row(`${one.group} ${one.id}`, one.group, h("td", {}, one.leader ? badge(one.leader, "good") : badge("no leader", "bad")), h("td", {}, one.mode),
      number(count(one.voters)), number(one.can_lose === null ? "unknown" : count(one.can_lose)),
      number(count(one.term)), number(count(one.commit))))));
}

export function caching({ caching: { prefetches, ...kinds } }) {
  const used = Object.entries(kinds).map(([kind, layers]) => [kind, layers, sum(Object.values(layers))]).filter(([, , total]) => total > 0);
  if (!used.length) return [note("No cache lookups yet.")];
  const outcomes = ["used", "late", "wasted"].map((outcome) => `${count(prefetches[outcome] ?? 0)} ${outcome}`);
  return card(
    table("Cache lookups by layer", ["", "#lookups", ...Object.values(LAYERS)], used.map(([kind, layers, total]) =>
      row(kind, kind, number(count(total)), Object.keys(LAYERS).map((layer) => number(layers[layer] ? percent(layers[layer] / total) : "–"))))),
    Object.keys(prefetches).length > 0 && h("ul", { class: "reasons" }, h("li", {}, `Prefetches: ${outcomes.join(", ")}`)));
}

export function balancing({ balancing: endpoints }) {
  if (!endpoints.length) return [note("No calls to a service with the policy ", h("code", {}, "ml_optimized"), ".")];
  const share = (one) => one.requests / sum(endpoints.filter((other) => other.service === one.service).map((other) => other.requests));
  return card(table("Predictions by endpoint", ["service", "endpoint", "share", "#requests", "#predicted first byte, ms"], endpoints.map((one) =>
    row(`${one.service} ${one.endpoint}`, one.service, h("td", {}, one.endpoint), h("td", {}, bar(share(one), percent(share(one)))),
      number(count(one.requests)), number(ms(one.first_byte_ms))))));
}

export function rooms(view) {
  const regions = Object.entries(view.rooms);
  if (!regions.length) return [note("No agent has ", h("code", {}, "documents"), " configured.")];
  return card(table("Rooms by region", ["region", "#loaded rooms", "#participants", "#edits"], regions.map(([region, one]) =>
    row(region, region, number(count(one.rooms)), number(count(one.participants)), number(count(one.updates))))));
}
