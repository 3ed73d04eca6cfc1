/** A causal session: its reads include everything that it has written or read before, in any region. */

import { type Query, duration, randomId } from "./encoding.js";
import { InvalidRequest } from "./errors.js";
import { type Call, type CallOptions, type Transport, failure, parse } from "./transport.js";

export type Level = "eventual" | "causal" | "bounded" | "strong";

/** Overrides the collection's consistency level. A level that cannot be met throws Unavailable. */
export interface LevelOptions {
  consistency?: Level;
  max_staleness_s?: number;
  /** The weakest acceptable level. */
  fallback?: Level;
}

export function levelQuery({ consistency, max_staleness_s, fallback }: LevelOptions): Query {
  return { level: consistency, max_staleness: duration(max_staleness_s), fallback };
}

/** Separates the options of a call from the fields that it sends. */
export function splitOptions<T extends CallOptions>({ timeout_s, signal, ...fields }: T): [CallOptions, Omit<T, keyof CallOptions>] {
  return [{ timeout_s, signal }, fields];
}

export class CausalSession {
  /** The latest sequence number seen, by collection and origin. */
  readonly #seen = new Map<string, Map<string, bigint>>();

  constructor(readonly transport: Transport) {}

  get token(): string {
    return [...this.#seen.keys()].flatMap((collection) => this.#parts(collection)).join(",");
  }

  resume(token: string): void {
    for (const part of token.split(",").filter(Boolean)) {
      const [, collection, origin, digits] = /^([^:]*):([^:]*):(\d+)$/.exec(part) ?? [];
      if (collection === undefined || origin === undefined || !digits) throw new InvalidRequest("malformed session token", "bad_request");
      const seen = this.#seen.get(collection) ?? new Map<string, bigint>();
      if (BigInt(digits) > (seen.get(origin) ?? -1n)) this.#seen.set(collection, seen.set(origin, BigInt(digits)));
    }
  }

  #parts(collection: string): string[] {
    return [...(this.#seen.get(collection) ?? [])].map(([origin, sequence]) => `${collection}:${origin}:${sequence}`);
  }

  /** Retries reuse one idempotency key. If the call expects 404, a missing document gives null. */
  async send<T>(collection: string, call: Call, onStarted?: (started: string | undefined) => void): Promise<T> {
    const sent = new Map(this.#seen.get(collection));
    const query = { ...call.query, session: this.#parts(collection).join(",") || undefined, wait: duration(call.wait_s) };
    const headers = { ...call.headers, "Idempotency-Key": call.method === "GET" ? undefined : randomId() };
    const response = await this.transport.request({ ...call, query, headers });
    const body = parse<{ error?: string; session?: string; writes_lost?: boolean; unreachable_cells?: string[] }>(response);
    if (response.status === 404 && body.error !== "document_not_found") throw failure(response);
    onStarted?.(response.header("pilotfish-started") ?? undefined);
    if (body.writes_lost) console.warn(`pilotfish: writes that this session had seen in ${collection} were lost in a failover or restore`);
    if (body.unreachable_cells) console.warn(`pilotfish: the result lacks the group chats in cell ${body.unreachable_cells.join(", ")}`);
    if (body.session) {
      // The new token implies the one that was sent, so entries that it omits can go.
      const seen = this.#seen.get(collection);
      for (const [origin, sequence] of sent) {
        if (seen?.get(origin) === sequence && !body.session.includes(`:${origin}:`)) seen.delete(origin);
      }
      this.resume(body.session);
    }
    return (response.status === 404 ? null : body) as T;
  }
}
