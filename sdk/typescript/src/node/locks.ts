/** Distributed locks: `sidecar.lock(name)`. */

import { isTransient } from "../classify.js";
import { duration, segment } from "../encoding.js";
import { LeaseLost, LockLost, Locked, NotFound, WaitOver } from "../errors.js";
import type { Schemas } from "../schemas.js";
import { type CallOptions, type Transport, now, sleep } from "../transport.js";
import { CLOSE_S } from "./commands.js";
import type { Lease, Leases } from "./leases.js";

/** The longest wait that the agent allows. A client that waits longer rejoins the queue at the back. */
const WAIT_S_MAX = 3600;
const RETRY_S = 0.1;

export interface LockOptions {
  /** How long the lock outlives a dead holder. The default is 10. */
  ttl_s?: number;
  /** How long to queue before throwing Locked. The default is forever. */
  wait_s?: number;
  /** Stops waiting. */
  signal?: AbortSignal;
}

/**
 * A held lock. Pass the fencing `token` to the resource that you protect, and have it reject lower tokens: a lock alone cannot exclude a
 * holder that was paused for longer than the TTL.
 */
export class Held {
  constructor(
    readonly name: string,
    readonly token: number,
    readonly lease: Lease,
  ) {}

  /** Aborts when the lock is released or lost. */
  get signal(): AbortSignal {
    return this.lease.signal;
  }

  /** Throws LockLost if the lock is no longer held. Call it before each step that relies on the lock. */
  check(): void {
    try {
      this.lease.check();
    } catch {
      throw new LockLost(`the lock "${this.name}" is no longer held: stop the work it protects`, "lock_lost");
    }
  }

  release(): Promise<void> {
    return this.lease.revoke();
  }
}

/** A first-come, first-served lock. It is not reentrant. */
export class Lock {
  readonly #path: string;

  constructor(
    private readonly transport: Transport,
    private readonly leases: Leases,
    readonly name: string,
    private readonly options: LockOptions & { owner: string },
  ) {
    this.#path = `/v1/locks/${segment(name)}`;
  }

  /** Hold the lock during `work`. Throws LockLost if it was lost meanwhile. */
  async run<T>(work: (held: Held) => T | Promise<T>): Promise<T> {
    const held = await this.acquire();
    let result: T;
    try {
      result = await work(held);
      held.check();
    } finally {
      await held.release();
    }
    if (held.lease.wasLost) held.check();
    return result;
  }

  async acquire(): Promise<Held> {
    const { ttl_s, wait_s: limit_s = Infinity, owner, signal } = this.options;
    const timeout_s = limit_s ? this.transport.timeout_s : undefined; // a caller that waits for the lock also waits for a leader
    const began = now();
    for (let isFirst = true; ; isFirst = false) {
      let lease: Lease | undefined;
      let wait_s = WAIT_S_MAX;
      try {
        lease = await this.leases.grant(ttl_s, { signal, timeout_s });
        wait_s = Math.min(Math.max(began + limit_s - now(), 0), WAIT_S_MAX);
        const json: Schemas["Hold"] = { lease: lease.id, owner, wait: wait_s ? duration(wait_s) : undefined };
        const untilLost = AbortSignal.any(signal ? [signal, lease.signal] : [lease.signal]);
        const call = { path: this.#path, json, wait_s, signal: untilLost, idempotent: false };
        const { token } = await this.transport.json<Schemas["Held"]>({ ...call, method: "POST" });
        lease.check();
        return new Held(this.name, token, lease);
      } catch (error) {
        if (!lease && isFirst) throw error;
        // After an unknown outcome, this lease may hold the lock and would block the next attempt.
        await lease?.revoke({ timeout_s: CLOSE_S });
        if (error instanceof Locked || error instanceof WaitOver) {
          if (wait_s < WAIT_S_MAX) throw error;
        } else if (!(isTransient(error) || error instanceof LeaseLost || error instanceof NotFound)) {
          throw error;
        } else if (now() + RETRY_S >= began + Math.max(limit_s, this.transport.timeout_s)) {
          throw error;
        }
      }
      await sleep(RETRY_S, signal);
    }
  }

  /** Null if the lock is free. */
  async holder(options: CallOptions = {}): Promise<Schemas["Lock"]["holder"]> {
    return (await this.transport.json<Schemas["Lock"]>({ ...options, method: "GET", path: this.#path })).holder;
  }
}
