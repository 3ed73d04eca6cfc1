/** Exactly-once writes to the replicated state: each carries a session and a sequence number that stay the same across retries. */

import { duration } from "../encoding.js";
import { NotFound, OutcomeUnknown, SidecarError } from "../errors.js";
import type { Schemas } from "../schemas.js";
import type { Call, Transport } from "../transport.js";

const SESSION_TTL_S = 60;
export const CLOSE_S = 1;

class Session {
  /** In ascending order. */
  readonly #inFlight = new Set<number>();
  readonly #waiting: (() => void)[] = [];
  #next = 1;

  /** `span` bounds the distance between commands in flight. */
  constructor(
    readonly id: number,
    private readonly span: number,
    readonly renewal: NodeJS.Timeout,
  ) {}

  get #acked(): number {
    const [oldest = this.#next] = this.#inFlight;
    return oldest - 1;
  }

  async run<T>(send: (headers: Record<string, string>) => Promise<T>): Promise<T> {
    while (this.#next - this.#acked > this.span) await new Promise<void>((resolve) => this.#waiting.push(resolve));
    const number = this.#next++;
    this.#inFlight.add(number);
    try {
      return await send({ "Pilotfish-Session": `${this.id}`, "Pilotfish-Request": `${number}`, "Pilotfish-Acked": `${this.#acked}` });
    } finally {
      this.#inFlight.delete(number);
      for (const wake of this.#waiting.splice(0, this.span + 1 - (this.#next - this.#acked))) wake();
    }
  }
}

export class Commands {
  #session: Session | undefined;
  #opening: Promise<Session> | undefined;

  constructor(readonly transport: Transport) {}

  /** Send a command that is applied at most once, and exactly once on success. */
  async send<T>(call: Call): Promise<T> {
    for (;;) {
      const session = this.#session ?? (await (this.#opening ??= this.#open().finally(() => (this.#opening = undefined))));
      try {
        return await session.run((headers) => this.transport.json<T>({ ...call, headers: { ...call.headers, ...headers } }));
      } catch (error) {
        if (!(error instanceof SidecarError && ["session_not_found", "request_too_old"].includes(error.code))) throw error;
        this.#forget(session);
        if (error instanceof OutcomeUnknown) throw error;
      }
    }
  }

  async #open(): Promise<Session> {
    const json = { ttl: duration(SESSION_TTL_S) };
    const opened = await this.transport.json<Schemas["SessionOpened"]>({ method: "POST", path: "/v1/sessions", json });
    const renew = () => {
      this.transport.request({ method: "POST", path: `/v1/sessions/${opened.session}/keepalive` }).catch((error: unknown) => {
        if (error instanceof NotFound || this.transport.closed.aborted) this.#forget(session);
      });
    };
    // Half of the deduplication window, so that the group remembers every command that may be retried.
    const session = new Session(opened.session, Math.max(opened.window >> 1, 1), setInterval(renew, (opened.ttl_s * 1000) / 3).unref());
    return (this.#session = session);
  }

  #forget(session: Session): void {
    clearInterval(session.renewal);
    if (this.#session === session) this.#session = undefined;
  }

  async close(): Promise<void> {
    const session = this.#session;
    if (!session) return;
    this.#forget(session);
    await this.transport.request({ method: "DELETE", path: `/v1/sessions/${session.id}`, timeout_s: CLOSE_S }).catch(() => undefined);
  }
}
