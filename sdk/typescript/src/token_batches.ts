/** Gathers the tokens of all of a backend's replies into one request. */

import { toJson } from "./encoding.js";
import type { Result } from "./schemas.js";
import { type Transport, now, sleep } from "./transport.js";

/** The least time between two requests. A token after a pause is sent at once. */
const INTERVAL_S = 0.025;
const BEAT_S = 0.1;
/** After a request for this many replies, the next leaves at a multiple of BEAT_S on the wall clock, on which busy agents tick too. */
const CROWD = 8;
const TIMEOUT_S = 1;
const REPLIES_MAX = 256;
const ITEM_LENGTH_MAX = 2048;

/** A browser's transport has none, since user tokens cannot send batches. */
export const tokenBatches = new WeakMap<Transport, TokenBatches>();

interface Tokens {
  offset?: number;
  text?: string;
  parts_offset?: number;
  end?: unknown;
}

/** From a request for this many replies until the next. */
function pauseAfter(replies: number): number {
  if (replies < CROWD) return INTERVAL_S;
  return INTERVAL_S + BEAT_S - ((Date.now() / 1000 + INTERVAL_S) % BEAT_S);
}

/** Of the text, or of a reply that begins with reasoning. */
function hasFirstToken(tokens: Tokens): boolean {
  return !tokens.offset && (Boolean(tokens.text) || !tokens.parts_offset);
}

export class TokenBatches {
  #replies: string[] = [];
  #accepted = Promise.resolve<boolean[]>([]);
  #nextAt = 0;
  #isOnBeat = false;

  constructor(private readonly transport: Transport) {}

  /** Whether the agent has taken the tokens. Otherwise they need a request of their own. */
  async offer(tokens: Tokens, reply: Record<string, string>): Promise<boolean> {
    if (tokens.end || (this.#isOnBeat && hasFirstToken(tokens))) return false;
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
    this.#isOnBeat = replies.length >= CROWD || (this.#isOnBeat && now() < this.#nextAt);
    this.#nextAt = Math.max(this.#nextAt, now() + pauseAfter(replies.length));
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
