/** The client for browsers. It reaches one user's data through the agent's browser listener. */

import { Client, type ClientOptions, TIMEOUT_S } from "./client.js";
import { AccessDenied, InvalidRequest, SidecarError, Unavailable } from "./errors.js";
import { type HttpRequest, type HttpResponse, Transport } from "./transport.js";

export * from "./common.js";

export interface UserClientOptions extends ClientOptions {
  /** The browser listener, such as `https://data.example.com`. */
  url: string;
  /** A user token, or a function that gets one from your backend. The function is called again when the token has expired. */
  token: string | (() => string | Promise<string>);
}

class Connection {
  #token: Promise<string> | undefined;

  constructor(private readonly options: UserClientOptions) {}

  /** Concurrent requests share one call of the application's function. */
  async #obtainToken(signal: AbortSignal, rejected?: Promise<string>): Promise<[string, Promise<string>]> {
    const { token } = this.options;
    if (!this.#token || this.#token === rejected) this.#token = Promise.resolve().then(typeof token === "string" ? () => token : token);
    const current = this.#token;
    const timeout = new Promise<never>((_, reject) => signal.addEventListener("abort", () => reject(new Error("timed out"))));
    try {
      return [await Promise.race([current, timeout]), current];
    } catch (error) {
      if (this.#token === current) this.#token = undefined;
      throw error instanceof SidecarError ? error : new Unavailable(`cannot obtain a user token: ${String(error)}`, "no_token");
    }
  }

  readonly send = async ({ method, target, headers, body, signal }: HttpRequest): Promise<HttpResponse> => {
    if (/\/(%2E){1,2}[/?]/.test(target)) throw new InvalidRequest('a browser cannot send the names "." and ".."', "bad_request");
    const sendWith = (token: string) => {
      if (typeof token !== "string" || !/^[!-~]+$/.test(token)) throw new AccessDenied("expected a user token", "bad_credentials");
      const init = { method, headers: { ...headers, Authorization: `Bearer ${token}` }, body: body as BodyInit | undefined, signal };
      return fetch(this.options.url.replace(/\/+$/, "") + target, init);
    };
    const [token, source] = await this.#obtainToken(signal);
    let response = await sendWith(token);
    if (response.status === 401 && typeof this.options.token !== "string") {
      await response.arrayBuffer();
      response = await sendWith((await this.#obtainToken(signal, source))[0]);
    }
    const header = (name: string) => response.headers.get(name) ?? undefined;
    return { status: response.status, header, body: new Uint8Array(await response.arrayBuffer()) };
  };
}

/** Calls that the token does not cover throw AccessDenied. */
export class UserClient extends Client {
  constructor(options: UserClientOptions) {
    super(new Transport(new Connection(options).send, options.timeout_s ?? TIMEOUT_S, options.scope));
  }

  /** End all watches and abort the calls in flight. */
  close(): void {
    this.transport.close();
  }
}
