// Document replicas: lag, backlog and conflicts.

import { cells } from "./cells.js";
import { h } from "./dom.js";
import { count, ms } from "./format.js";
import { badge, number, table } from "./parts.js";

const BEHIND_S = 10;

function condition(row, staleness, target_ms) {
  const unreachable = row.replicas.filter((peer) => !peer.reachable).map((peer) => `${peer.region}/${peer.name}`);
  if (row.error) return [badge("storage failed", "bad"), ` ${row.error}`];
  if (unreachable.length) return [badge("partitioned", "bad"), ` from ${unreachable.join(", ")}`];
  if (row.lag_ms > target_ms) return [badge("lagging", "warn")];
  return [staleness > BEHIND_S ? badge("behind", "warn") : badge("in sync", "good")];
}

export function replication(view) {
  if (!view.replication.length) return [h("p", { class: "note" }, "No agent has ", h("code", {}, "documents"), " configured.")];
  const target_ms = view.health.scopes[0].readings.replication_lag_ms.target;
  const heads = ["agent", "region", "storage", "condition", "#p99 lag ms", "#staleness s", "#backlog", "#conflicts"];
  return [h("article", { class: "card" }, table("Document replicas", heads, view.replication.map((row) => {
    const staleness = Math.max(0, ...row.replicas.map((peer) => peer.staleness_s));
    return h("tr", { key: row.agent },
      h("th", { scope: "row" }, row.agent), h("td", {}, row.region), h("td", {}, row.storage), h("td", {}, ...condition(row, staleness, target_ms)),
      number(ms(row.lag_ms)), number(staleness.toFixed(1)), number(count(row.backlog)), number(count(row.conflicts), row.conflicts ? "warn" : ""));
  }))), ...cells(view)];
}
