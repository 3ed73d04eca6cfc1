/** The client for browsers. It reaches one user's data through the agent's browser listener. */

import { Client, type ClientOptions, TIMEOUT_S } from "./client.js";
import { AccessDenied, InvalidRequest, SidecarError, Unavailable } from "./errors.js";
import { HomeCell, userOf } from "./home_cell.js";
import { LiveConnection } from "./live.js";
import { type HttpRequest, type HttpResponse, Transport, failure, now } from "./transport.js";

export * from "./common.js";

export interface UserClientOptions extends ClientOptions {
  /** The browser listener, such as `https://data.example.com`. */
  url: string;
  /**
   * A user token, or a function that returns the signed-in user's. Each call of the client runs the function, to notice a change of
   * account. It may return the same token until that expires or its user signs out.
   */
  token: string | (() => string | Promise<string>);
}

const JWT = /^[\w-]+\.[\w-]+\.[\w-]+$/;
/** A watch that is refused later than this had been accepted at first. */
const WAITED_S = 1;
/** A busy watch asks this often whether its user is still signed in. */
const WATCH_CHECK_S = 1;

async function readBody(response: Response, onProgress: (() => void) | undefined): Promise<Uint8Array> {
  if (!onProgress || !response.body) return new Uint8Array(await response.arrayBuffer());
  const reader = response.body.getReader();
  const chunks: BlobPart[] = [];
  for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
    chunks.push(chunk.value);
    onProgress();
  }
  return new Uint8Array(await new Blob(chunks).arrayBuffer());
}

/** Wait for the application's token function. Its failure is retried. */
async function inTime(token: Promise<string>, signal: AbortSignal): Promise<string> {
  const timeout = new Promise<never>((_, reject) => signal.addEventListener("abort", () => reject(new Error("timed out"))));
  try {
    return await Promise.race([token, timeout]);
  } catch (error) {
    throw error instanceof SidecarError ? error : new Unavailable(`cannot obtain a user token: ${String(error)}`, "no_token");
  }
}

class Connection {
  #token: Promise<string> | undefined;
  /** The user of the first token. The page's state and its unfinished calls are theirs. */
  #owner = { user: "" };
  /** The last token, if its user's erasure has revoked it. It still reads, for example the erasure's status. */
  #revoked: string | undefined;
  /** When the token function was last called. */
  #askedAt = -Infinity;
  /** That call, while others in the same task can share it. The account cannot change in between. */
  #asking: Promise<string> | undefined;
  readonly live = new LiveConnection(() => {
    const url = new URL(`${this.#home.url}/v1/live?push=1`, globalThis.location?.href);
    return new WebSocket(url.href.replace(/^http/, "ws"));
  });
  readonly #home: HomeCell = new HomeCell(
    () => this.options.url,
    () => this.live.reconnect(),
  );

  constructor(private readonly options: UserClientOptions) {}

  /** Watches that are waiting send their requests again, so that none goes on with the former user's token. */
  forgetToken(): void {
    this.#token = undefined;
    this.#asking = undefined;
    this.#owner = { user: "" };
    this.#revoked = undefined;
    this.#home.forget();
    this.live.reconnect();
  }

  /** A function may return the error page of a backend that is restarting. That counts as a failure, which is retried. */
  async #fetchToken(): Promise<string> {
    const { token: source } = this.options;
    if (typeof source === "string") {
      if (!/^[!-~]+$/.test(source)) throw new AccessDenied("expected a user token", "bad_credentials");
      return source;
    }
    const owner = this.#owner;
    this.#askedAt = now();
    const token: unknown = await source();
    if (typeof token !== "string") throw new AccessDenied("expected a user token", "bad_credentials");
    if (!JWT.test(token.trim())) throw new Error("the token function returned text that is not a token");
    const user = userOf(token.trim());
    owner.user ||= user;
    if (user && user !== owner.user) {
      this.#revoked = undefined;
      if (this.#token && owner === this.#owner) this.#endWatches();
      throw new AccessDenied("the token is another user's: create a client for each user, or call forgetToken()", "user_changed");
    }
    return token.trim();
  }

  /** Those that are waiting ask for a token again, and so learn of the change of user. */
  #endWatches(): void {
    this.#token = undefined;
    this.live.reconnect();
  }

  #ask(): Promise<string> {
    if (!this.#asking) queueMicrotask(() => (this.#asking = undefined));
    return (this.#asking ??= this.#fetchToken());
  }

  /** Concurrent requests share one renewal. */
  async #obtainToken(signal: AbortSignal, rejected?: Promise<string>): Promise<[string, Promise<string>]> {
    if (!this.#token || this.#token === rejected) this.#token = this.#ask();
    const current = this.#token;
    try {
      const token = await inTime(current, signal);
      this.#revoked = undefined;
      return [token, current];
    } catch (error) {
      if (this.#token === current) this.#token = undefined;
      throw error;
    }
  }

  /** A backend may issue no token to an erased user, whose page still waits for the erasure to complete. */
  async #firstToken(request: HttpRequest): Promise<[string, Promise<string> | undefined]> {
    try {
      if (this.#token && !request.watch) await inTime(this.#ask(), request.signal);
      return await this.#obtainToken(request.signal);
    } catch (error) {
      if (!this.#revoked || request.watch) throw error;
      return [this.#revoked, undefined];
    }
  }

  async #sendWith(token: string, request: HttpRequest): Promise<HttpResponse> {
    const { method, target, headers, body, signal } = request;
    const pushed = await this.live.request(request, token);
    if (pushed) return pushed;
    const init = { method, headers: { ...headers, Authorization: `Bearer ${token}` }, body: body as BodyInit | undefined, signal };
    const response = await fetch(this.#home.url + target, init).catch((error: unknown) => {
      if (!request.watch?.signal.aborted) this.#home.forget();
      throw error;
    });
    if (response.status === 502) this.#home.forget();
    if (response.headers.has("pilotfish-cell")) void this.#home.lookUp(token);
    const header = (name: string) => response.headers.get(name) ?? undefined;
    return { status: response.status, header, body: await readBody(response, request.onProgress) };
  }

  /** A watch goes on while the token function fails, since a backend may be restarting, or have erased the user. */
  async #unlessUserChanged(page: HttpResponse): Promise<HttpResponse> {
    if (now() < this.#askedAt + WATCH_CHECK_S) return page;
    await inTime(this.#ask(), AbortSignal.timeout(TIMEOUT_S * 1000)).catch((error: SidecarError) => {
      if (error.code === "user_changed") throw error;
    });
    return page;
  }

  /**
   * A refused request is sent once more with a new token: the old one may have expired, or lack a grant that the user has now. A watch
   * may outlast any number of tokens while it waits, so those refusals do not count.
   */
  readonly send = async (request: HttpRequest): Promise<HttpResponse> => {
    if (/\/(%2E){1,2}([/?]|$)/.test(request.target)) throw new InvalidRequest('a browser cannot send the names "." and ".."', "bad_request");
    let [token, source] = await this.#firstToken(request);
    for (let mayRetry = true; ; ) {
      const sentAt = now();
      const response = await this.#sendWith(token, request);
      const isRefused = response.status === 401 || response.status === 403;
      if (typeof this.options.token === "string") return response;
      if (!isRefused) return request.watch ? this.#unlessUserChanged(response) : response;
      if (source && this.#token === source && failure(response).code === "token_revoked") this.#revoked = token;
      const expiredWhileWaiting: boolean = request.watch !== undefined && response.status === 401 && now() - sentAt > WAITED_S;
      if (!expiredWhileWaiting && !mayRetry) return response;
      mayRetry = expiredWhileWaiting;
      // A watch may have waited far beyond the request's own time limit.
      const signal = request.watch ? AbortSignal.timeout(TIMEOUT_S * 1000) : request.signal;
      [token, source] = await this.#obtainToken(signal, source);
    }
  };
}

/** It belongs to the user of its first token. Calls throw AccessDenied if the token does not cover them, or is another user's. */
export class UserClient extends Client {
  readonly #connection: Connection;

  constructor(options: UserClientOptions) {
    const connection = new Connection(options);
    const failFast = options.timeout_s === undefined ? "omit_timeout" : undefined;
    super(new Transport(connection.send, options.timeout_s ?? TIMEOUT_S, options.scope, failFast));
    this.#connection = connection;
  }

  /** Release the client from its user. The next request calls the token function again, and that token's user then owns the client. */
  forgetToken(): void {
    this.#connection.forgetToken();
  }

  /** End all watches and abort the calls in flight. */
  close(): void {
    this.transport.close();
    this.#connection.live.close();
  }
}
