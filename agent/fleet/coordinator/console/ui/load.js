// Fetches everything that the panels show.

import { problem_of } from "./format.js";
import { Refused, get } from "./session.js";

const SHARD_SETS_MAX = 20;

async function shard_sets() {
  const { sets } = await get("/v1/shards");
  const shown = await Promise.all(sets.slice(0, SHARD_SETS_MAX).map((set) => get(`/v1/shards/${encodeURIComponent(set.name)}`)));
  return { shown, total: sets.length };
}

const at = (path) => () => get(path);
const SOURCES = {
  replication: at("/v1/replication"),
  shards: shard_sets,
  database: at("/v1/database"),
  scaling: at("/v1/scaling"),
  rollouts: at("/v1/rollouts"),
  audit: at("/v1/audit?limit=50"),
  insights: at("/v1/insights"),
  recoveries: at("/v1/recoveries"),
  models: at("/v1/models"),
  network: at("/v1/network"),
  inference: at("/v1/inference"),
  cells: at("/v1/cells"),
};

export class Unavailable extends Error {}

/** Reading a source that failed throws Unavailable, so only the panels that need it are lost. */
export async function load(caller) {
  const sources = Promise.allSettled(Object.values(SOURCES).map((source) => source()));
  const [status, overview, results] = await Promise.all([get("/v1/status"), get("/v1/overview"), sources]);
  const view = { ...overview, status, caller, is_partial: results.some((result) => result.reason) };
  for (const [index, name] of Object.keys(SOURCES).entries()) {
    const { value, reason } = results[index];
    if (reason instanceof Refused || reason?.name === "AbortError") throw reason;
    if (reason) Object.defineProperty(view, name, { get() { throw new Unavailable(problem_of(reason)); } });
    else view[name] = value;
  }
  return view;
}
