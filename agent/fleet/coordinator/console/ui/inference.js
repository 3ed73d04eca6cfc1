// Calls to model APIs: token rates and latencies.

import { h } from "./dom.js";
import { count, ms, rate } from "./format.js";
import { number, table } from "./parts.js";

const COLUMNS = ["service", "model", "measured at", "#calls/s", "#errors/s", "#first token p50, ms", "#p99, ms", "#between tokens, ms", "#input tokens/s", "#cached", "#output tokens/s"];

/** These percentiles are the upper bounds of histogram buckets. */
const at_most = (bound) => number(bound === null ? "–" : `≤ ${ms(bound)}`);

export function inference({ inference: rows }) {
  if (!rows.length) return [h("p", { class: "note" }, "No calls to a service with model_api.")];
  return [h("article", { class: "card" }, table("Model traffic", COLUMNS, rows.map((row) =>
    h("tr", { key: `${row.service} ${row.model} ${row.measured_at}` },
      h("th", { scope: "row" }, row.service), h("td", {}, row.model), h("td", {}, row.measured_at),
      number(rate(row.requests_per_s)), number(rate(row.errors_per_s), row.errors_per_s ? "bad-text" : ""),
      at_most(row.first_token_p50_ms), at_most(row.first_token_p99_ms), at_most(row.per_token_p50_ms),
      number(count(row.input_tokens_per_s)), number(count(row.cached_tokens_per_s)), number(count(row.output_tokens_per_s))))))];
}
