// PostgreSQL shards: sizes, load and moves.

import { h } from "./dom.js";
import { bytes, count, ms } from "./format.js";
import { badge, bar, number, table } from "./parts.js";

export function database({ database: status }) {
  if (!status.shards.length) return [h("p", { class: "note" }, status.error || "The coordinator has no sharded database configured.")];
  const buckets = status.shards.reduce((sum, shard) => sum + shard.buckets, 0);
  const route = (move) => `buckets ${move.buckets.join(", ")} from ${move.source} to ${move.target}`;
  const notes = [
    status.error,
    ...status.moves.map((move) => `Pending: ${route(move)}`),
    ...status.proposed.map((move) => `Proposed: ${route(move)}`),
    ...Object.entries(status.hot_buckets).map(([bucket, rate]) => `Hot bucket ${bucket}: ${count(rate)}/s`),
    ...Object.entries(status.hot_keys).map(([key, rate]) => `Hot key ${key}: ${count(rate)}/s`),
  ].filter(Boolean);
  return [h("article", { class: "card" },
    h("h3", {}, "PostgreSQL", status.step !== "" && badge(`moving: ${status.step}`, "warn"),
      status.buckets_moved > 0 && h("span", { class: "dim right" }, `${status.buckets_moved} buckets moved, last pause ${ms(status.last_pause_s * 1000)}`)),
    table("PostgreSQL shards", ["shard", "state", "buckets", "#size", "#statements/s"], status.shards.map((shard) =>
      h("tr", { key: shard.name },
        h("th", { scope: "row" }, shard.name),
        h("td", {}, shard.up ? badge("up", "good") : badge("down", "bad"), shard.home && badge("home", "plain"), shard.draining && badge("draining", "warn")),
        h("td", {}, bar(shard.buckets / buckets, String(shard.buckets))),
        number(shard.up ? bytes(shard.size_bytes) : "–"), number(count(shard.statements_per_s))))),
    notes.length > 0 && h("ul", { class: "reasons" }, notes.map((text) => h("li", { key: text }, text))))];
}
