/** HTTP requests to one agent, with deadlines, safe retries and typed errors. */

import { type Query, duration, queryString, toBytes, toJson, toText } from "./encoding.js";
import { errorOf, isFromAgent, isTransient, mayPass } from "./classify.js";
import { AgentUnreachable, OutcomeUnknown, SidecarError, Unavailable } from "./errors.js";
import { RecentReads } from "./recent_reads.js";
import { Turns } from "./turns.js";

const BACKOFF_S = 0.02;
const BACKOFF_S_MAX = 1;
/** Extra time for the agent to report that its own timeout expired. */
const RESPONSE_GRACE_S = 1;
const SERVER_TIMEOUT_S_MAX = 60;
const REQUESTS_MAX = 256;
const LARGE_REQUEST_BYTES = 65_536;
/** More at once would only wait at the agent. */
const LARGE_REQUESTS_MAX = 16;
/** Of an attempt's time, for waiting behind other requests. With hardly any time left, its outcome would be unknown. */
const QUEUE_SHARE = 0.8;
/** After an unknown outcome, these do not show that the write had no effect. */
const INCONCLUSIVE = ["session_not_found", "request_too_old", "idempotency_mismatch"];
const SCOPED = /^\/v1\/(kv|txn|events|sessions|leases|locks|scenes)\b/;
/** A longer timer would fire at once. */
export const TIMER_MS_MAX = 2 ** 31 - 1;
/** The duration of one long poll. */
export const POLL_S = 25;

export interface CallOptions {
  /** The time limit, including retries. */
  timeout_s?: number;
  /** Aborts the call with the signal's reason, or ends a watch. An aborted write may still be applied. */
  signal?: AbortSignal;
}

export interface Call extends CallOptions {
  method: "GET" | "PUT" | "POST" | "PATCH" | "DELETE";
  /** Already percent-encoded. */
  path: string;
  query?: Query;
  headers?: Record<string, string | undefined>;
  json?: unknown;
  body?: Uint8Array;
  /** When the work behind a write began: a Unix time in seconds, which is sent as an age, or an agent's `Pilotfish-Started`. */
  started?: number | string;
  /** Error statuses that are returned instead of thrown. */
  expect?: number[];
  /** Additional time for which the agent may hold the request. */
  wait_s?: number;
  /** Identifies the successive long polls of one watch, which go over the live connection. */
  watch?: number;
  /** False if an attempt with an unknown outcome must not be repeated. */
  idempotent?: boolean;
  /** It keeps a lease or a session alive, so it does not wait behind other requests. */
  renewal?: boolean;
}

export interface HttpRequest {
  method: string;
  target: string;
  headers: Record<string, string>;
  body: Uint8Array | undefined;
  signal: AbortSignal;
  /** Set if the live connection may carry the request. It has no time limit there, so this signal aborts only when the watch ends. */
  watch?: { id: number; signal: AbortSignal };
  /** To be called whenever a part of the response arrives. */
  onProgress?: () => void;
}

export interface HttpResponse {
  status: number;
  header: (name: string) => string | undefined;
  readonly body: Uint8Array;
  /** The parsed body, once it is known. */
  json?: unknown;
}

/** Makes one attempt. Rejects with a SidecarError only if the request was not sent. */
export type Send = (request: HttpRequest) => Promise<HttpResponse>;

/**
 * How a request asks the agent to fail at once in a lasting outage. A browser leaves out the `timeout` of its first attempt, because
 * the CORS preflight refuses the header.
 */
export type FailFast = "header" | "omit_timeout";

export const now = (): number => performance.now() / 1000;

/** One listener per signal: Node warns beyond ten, and many calls may share a signal. */
const sleepers = new WeakMap<AbortSignal, Set<() => void>>();

function sleepersOf(signal: AbortSignal): Set<() => void> {
  const known = sleepers.get(signal);
  if (known) return known;
  const created = new Set<() => void>();
  sleepers.set(signal, created);
  signal.addEventListener("abort", () => created.forEach((wake) => wake()));
  return created;
}

/** Resolves early if one of the signals aborts. */
export function sleep(seconds: number, ...signals: (AbortSignal | undefined)[]): Promise<void> {
  if (signals.some((signal) => signal?.aborted)) return Promise.resolve();
  return new Promise((resolve) => {
    const timer = setTimeout(wake, Math.min(seconds * 1000, TIMER_MS_MAX));
    const stopListening = onAbort(signals, wake);
    function wake() {
      clearTimeout(timer);
      stopListening();
      resolve();
    }
  });
}

/** Calls `callback` when one of the signals aborts. Returns a function that ends this. */
function onAbort(signals: (AbortSignal | undefined)[], callback: () => void): () => void {
  const groups = signals.flatMap((signal) => (signal ? [sleepersOf(signal)] : []));
  for (const group of groups) group.add(callback);
  return () => groups.forEach((group) => group.delete(callback));
}

/** A signal that aborts after a time, or when another does. Aborting is costly, so an attempt that ends in time only stops the timer. */
class TimeLimit {
  readonly #controller = new AbortController();
  readonly #abort = () => this.#controller.abort();
  readonly #stopListening: () => void;
  #timer: ReturnType<typeof setTimeout> | undefined;
  readonly signal = this.#controller.signal;

  constructor(
    private readonly seconds: number,
    signals: (AbortSignal | undefined)[],
  ) {
    this.#stopListening = onAbort(signals, this.#abort);
    this.restart();
  }

  readonly restart = (): void => {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(this.#abort, Math.min(this.seconds * 1000, TIMER_MS_MAX));
  };

  stop(): void {
    clearTimeout(this.#timer);
    this.#stopListening();
  }
}

export function parse<T>(response: HttpResponse): T {
  try {
    return (response.json ??= JSON.parse(toText(response.body))) as T;
  } catch (error) {
    throw new SidecarError(`the agent's response is not JSON: ${String(error)}`, "bad_answer", response.status);
  }
}

export function failure(response: HttpResponse): SidecarError {
  return errorOf(response.status, toText(response.body));
}

export class Transport {
  readonly recentReads = new RecentReads();
  readonly #closing = new AbortController();
  readonly #turns = new Turns(REQUESTS_MAX);
  readonly #largeTurns = new Turns(LARGE_REQUESTS_MAX);
  #watches = 0;

  constructor(
    private readonly send: Send,
    readonly timeout_s: number,
    private readonly scope?: "local" | "global",
    /** If set, calls without a time limit of their own fail at once in a lasting outage. */
    private readonly failFast?: FailFast,
  ) {}

  /** Aborts when the client is closed. */
  get closed(): AbortSignal {
    return this.#closing.signal;
  }

  close(): void {
    this.#closing.abort(new SidecarError("this client is closed: create a new one", "closed"));
  }

  /** An ID for the successive long polls of one watch. */
  newWatch(): number {
    return ++this.#watches;
  }

  async json<T>(call: Call): Promise<T> {
    return parse<T>(await this.request(call));
  }

  /** Send a request, retrying until the timeout. */
  async request(call: Call): Promise<HttpResponse> {
    const limit = call.timeout_s ?? this.timeout_s;
    const end = now() + limit;
    const body = call.json === undefined ? call.body : toBytes(toJson(call.json));
    const failFast = call.timeout_s === undefined && !call.wait_s ? this.failFast : undefined;
    if (failFast === "header") call = { ...call, headers: { ...call.headers, "Pilotfish-Fail-Fast": "true" } };
    let omitsTimeout = failFast === "omit_timeout";
    let mayBeApplied = false;
    const began = now();
    for (let pause = BACKOFF_S; ; pause = Math.min(pause * 2, BACKOFF_S_MAX)) {
      let wait = (0.25 + 0.75 * Math.random()) * pause;
      if (call.started) {
        const started = typeof call.started === "string" ? call.started : `${Math.max(Date.now() / 1000 - call.started, 0).toFixed(3)}s`;
        call = { ...call, headers: { ...call.headers, "Pilotfish-Started": started } };
      }
      const outcome = await this.#attemptInTurn(call, body, end, omitsTimeout);
      omitsTimeout = false;
      if (!(outcome instanceof SidecarError) && (outcome.status < 400 || call.expect?.includes(outcome.status))) return outcome;
      const error = outcome instanceof SidecarError ? outcome : failure(outcome);
      const unknown = () => new OutcomeUnknown(`the write may have been applied: ${error.detail}`, error.code, error.status);
      if (mayBeApplied && INCONCLUSIVE.includes(error.code)) throw unknown();
      if (!isTransient(error)) throw error;
      mayBeApplied ||= call.method !== "GET" && (error instanceof OutcomeUnknown || error.fields.applied === "unknown");
      // Other errors ignore Retry-After: an election may finish sooner than the agent estimates.
      if (!(outcome instanceof SidecarError) && (error.code === "busy" || error.status === 429)) {
        wait += Number(outcome.header("retry-after")) || 0;
      }
      const givesUp = error.fields.permanent === true || (failFast !== undefined && error.fields.lasting === true);
      const isLast = end - now() <= wait;
      if (mayBeApplied && (givesUp || isLast || call.idempotent === false)) throw unknown();
      if (givesUp) throw error;
      if (isLast) {
        const kind = error instanceof AgentUnreachable ? AgentUnreachable : Unavailable;
        throw new kind(`${error.detail}; tried for ${limit} s`, error.code, error.status, error.fields);
      }
      await sleep(wait, call.signal, this.closed);
      // Another replica may not have the key yet.
      if (mayBeApplied && call.headers?.["Idempotency-Key"]) {
        call = { ...call, headers: { ...call.headers, "Pilotfish-Retry": `${(now() - began).toFixed(3)}s` } };
      }
    }
  }

  async #attemptInTurn(call: Call, body: Uint8Array | undefined, end: number, omitsTimeout: boolean): Promise<HttpResponse | SidecarError> {
    const left_s = () => Math.max(end - now(), 0.05);
    if (call.renewal || call.wait_s) return this.#attempt(call, body, left_s(), omitsTimeout);
    const turns = (body?.length ?? 0) > LARGE_REQUEST_BYTES ? this.#largeTurns : this.#turns;
    if (!turns.tryTake()) {
      const waiting = new AbortController();
      const hasTurn = await turns.wait(sleep(left_s() * QUEUE_SHARE, waiting.signal, call.signal, this.closed));
      waiting.abort();
      if (!hasTurn) {
        for (const signal of [call.signal, this.closed]) signal?.throwIfAborted();
        return new Unavailable("this client's earlier requests are still in flight", "busy");
      }
    }
    try {
      return await this.#attempt(call, body, left_s(), omitsTimeout);
    } finally {
      turns.release();
    }
  }

  async #attempt(call: Call, body: Uint8Array | undefined, left_s: number, omitsTimeout: boolean): Promise<HttpResponse | SidecarError> {
    const signals = [call.signal, this.closed];
    for (const signal of signals) signal?.throwIfAborted();
    const scope = SCOPED.test(call.path) ? this.scope : undefined;
    const timeout = omitsTimeout ? undefined : duration(Math.min(left_s, SERVER_TIMEOUT_S_MAX));
    const target = call.path + queryString({ ...call.query, scope, timeout });
    const headers: Record<string, string> = call.json === undefined ? {} : { "Content-Type": "application/json" };
    for (const [name, value] of Object.entries(call.headers ?? {})) if (value !== undefined) headers[name] = value;
    const attempt = new TimeLimit(left_s + RESPONSE_GRACE_S + (call.wait_s ?? 0), signals);
    // A watch's page may take any time, as long as it keeps arriving.
    const onProgress = call.watch ? attempt.restart : undefined;
    const waiting = call.watch && call.wait_s ? new TimeLimit(Infinity, signals) : undefined;
    const watch = waiting && { id: call.watch!, signal: waiting.signal };
    try {
      const response = await this.send({ method: call.method, target, headers, body, signal: attempt.signal, watch, onProgress });
      const { status } = response;
      const isDeniedAtStart = (status === 401 || status === 403) && !call.wait_s;
      if (!call.watch || isDeniedAtStart || isFromAgent(status, () => parse<object>(response))) return response;
      return new Unavailable(`a proxy responded in place of the agent, with status ${status}`, `http_${status}`, status);
    } catch (error) {
      for (const signal of signals) signal?.throwIfAborted();
      if (error instanceof SidecarError) return error;
      return new OutcomeUnknown(`no response from the agent: ${attempt.signal.aborted ? "timed out" : String(error)}`, "no_answer");
    } finally {
      attempt.stop();
      waiting?.stop();
    }
  }

  /**
   * Yield the result of one long poll after another, until `signal` aborts or the client closes. The first poll does not wait, and
   * its errors are thrown. Later polls outlast restarts of the agent, unless they keep failing for `max_outage_s`.
   */
  async *poll<T>(
    fetchPage: (wait_s: number, watch: number) => Promise<T>,
    signal: AbortSignal | undefined,
    max_outage_s = Infinity,
  ): AsyncGenerator<T, void> {
    let failingSince: number | undefined;
    const hasEnded = () => signal?.aborted || this.closed.aborted;
    const watch = this.newWatch();
    for (let wait_s = 0; !hasEnded(); wait_s = POLL_S) {
      let page: T;
      try {
        page = await fetchPage(wait_s, watch);
      } catch (error) {
        if (hasEnded()) return;
        failingSince ??= now();
        if (!wait_s || !mayPass(error) || now() - failingSince >= max_outage_s) throw error;
        await sleep(0.5, signal, this.closed);
        continue;
      }
      failingSince = undefined;
      yield page;
    }
  }
}
