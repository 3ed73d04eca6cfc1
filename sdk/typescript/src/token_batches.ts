/** Gathers the tokens of all of a backend's replies into one request. */

import { toJson } from "./encoding.js";
import type { Result } from "./schemas.js";
import { type Transport, now, sleep } from "./transport.js";

/** The least time between two requests. A token after a pause is sent at once. */
const INTERVAL_S = 0.025;
const TIMEOUT_S = 1;
const REPLIES_MAX = 256;
const ITEM_LENGTH_MAX = 2048;

/** A browser's transport has none, since user tokens cannot send batches. */
export const tokenBatches = new WeakMap<Transport, TokenBatches>();

export class TokenBatches {
  #replies: string[] = [];
  #accepted = Promise.resolve<boolean[]>([]);
  #nextAt = 0;

  constructor(private readonly transport: Transport) {}

  /** Whether the agent has taken the tokens. Otherwise they need a request of their own. */
  async offer(tokens: { end?: unknown }, reply: Record<string, string>): Promise<boolean> {
    if (tokens.end) return false;
    const encoded = toJson({ ...reply, tokens });
    if (encoded.length > ITEM_LENGTH_MAX) return false;
    if (!this.#replies.length || this.#replies.length === REPLIES_MAX) {
      this.#replies = [];
      this.#accepted = this.#send(this.#replies);
    }
    const index = this.#replies.push(encoded) - 1;
    return (await this.#accepted)[index] ?? false;
  }

  async #send(replies: string[]): Promise<boolean[]> {
    await sleep(Math.max(this.#nextAt - now(), 0));
    this.#nextAt = now() + INTERVAL_S;
    if (this.#replies === replies) this.#replies = [];
    const body = new TextEncoder().encode(`{"replies":[${replies.join()}]}`);
    try {
      const call = { method: "POST", path: "/v1/reply-tokens", body, timeout_s: TIMEOUT_S } as const;
      return (await this.transport.json<Result<"/v1/reply-tokens", "post">>(call)).accepted;
    } catch {
      return []; // each reply's own request reports it
    }
  }
}
