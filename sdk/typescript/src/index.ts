/** The client for Node. Browsers import `pilotfish-sdk/browser` instead. */

import { hostname } from "node:os";

import { Client, type ClientOptions, TIMEOUT_S } from "./client.js";
import { duration, segment } from "./encoding.js";
import { Commands } from "./node/commands.js";
import { Connection } from "./node/connection.js";
import { type Credentials, credentialsFromEnvironment } from "./node/credentials.js";
import { Kv } from "./node/kv.js";
import { Leases } from "./node/leases.js";
import { Lock, type LockOptions } from "./node/locks.js";
import { Objects } from "./node/objects.js";
import { type Conversation, listConversations } from "./personas.js";
import { addUsage } from "./reply_reports.js";
import type { Schemas } from "./schemas.js";
import { splitOptions } from "./session.js";
import { TokenBatches, tokenBatches } from "./token_batches.js";
import { type CallOptions, Transport } from "./transport.js";

export * from "./common.js";
export type { Credentials } from "./node/credentials.js";
export type * from "./node/kv.js";
export type * from "./node/leases.js";
export type * from "./node/locks.js";
export type * from "./node/objects.js";
export { BYTES, TEXT } from "./node/objects.js";

export interface SidecarOptions extends ClientOptions {
  /** `host:port` or `unix:/path`. The default is `$PILOTFISH_API`, then /run/pilotfish/api.sock, then 127.0.0.1:15030. */
  api?: string;
  /** This client's name in locks. The default is the host name and process ID. */
  owner?: string;
  /** The default is the `$PILOTFISH_ACCESS_*` variables. */
  credentials?: Credentials;
}

/** A client of the local agent. It connects on first use; create one per process. */
export class Sidecar extends Client {
  readonly kv: Kv;
  readonly leases: Leases;
  readonly objects: Objects;
  readonly #commands: Commands;
  readonly #connection: Connection;
  readonly #owner: string;

  constructor(options: SidecarOptions = {}) {
    const connection = new Connection(options.api, options.credentials ?? credentialsFromEnvironment());
    const failFast = options.timeout_s === undefined ? "header" : undefined;
    super(new Transport(connection.send, options.timeout_s ?? TIMEOUT_S, options.scope, failFast));
    tokenBatches.set(this.transport, new TokenBatches(this.transport));
    this.#connection = connection;
    this.#owner = options.owner ?? `${hostname()}/${process.pid}`;
    this.#commands = new Commands(this.transport);
    this.kv = new Kv(this.#commands);
    this.leases = new Leases(this.#commands);
    this.objects = new Objects(this.transport);
  }

  /** The conversations of all personas that hold a message or metadata of the user. */
  conversations(user: string, options: CallOptions = {}): AsyncGenerator<Conversation, void> {
    return listConversations(this.documents.causal, "/v1/conversations", { user }, options);
  }

  /** A lock that is renewed while this process runs, and expires `ttl_s` after it dies. */
  lock(name: string, options: LockOptions = {}): Lock {
    return new Lock(this.transport, this.leases, name, { ...options, owner: this.#owner });
  }

  /** A token with which a browser reaches this user's own data, and only what the options name. It needs `rooms.browser`. */
  async userToken(user: string, options: Omit<Schemas["UserTokenRequest"], "user" | "ttl"> & CallOptions & { ttl_s?: number }): Promise<string> {
    const [call, { ttl_s, ...grant }] = splitOptions(options);
    const json: Schemas["UserTokenRequest"] = { ...grant, user, ttl: duration(ttl_s) };
    return (await this.transport.json<Schemas["UserToken"]>({ ...call, method: "POST", path: "/v1/user-tokens", json })).token;
  }

  /** Give a new user a cell in this region, or this cell, and return its name. Throws Conflict if the user already has another. */
  async placeUser(user: string, options: { region?: string; cell?: string } & CallOptions = {}): Promise<string> {
    const [call, json] = splitOptions(options);
    const path = `/v1/users/${segment(user)}/cell`;
    return (await this.transport.json<{ cell: string }>({ ...call, method: "PUT", path, json })).cell;
  }

  /** Revoke the tokens with `api_key` that the user has been issued so far, in every region. It needs `completions`. */
  async revokeApiKeys(user: string, options: CallOptions = {}): Promise<void> {
    await this.transport.json({ ...options, method: "DELETE", path: `/v1/api-keys/${segment(user)}` });
  }

  /** The tokens that the user's turns have cost, for each period and model. `month` selects one, such as `2026-03`. */
  async usage(user: string, { by, month, ...call }: CallOptions & { by?: "day" | "month"; month?: string } = {}): Promise<Schemas["UsageRow"][]> {
    const request = { ...call, method: "GET", path: `/v1/users/${segment(user)}/usage`, query: { by, month } } as const;
    return (await this.transport.json<Schemas["UsageReport"]>(request)).usage;
  }

  /** Count a model call that is no turn, such as a framework's run. `usage` is as the provider reports it. */
  addUsage(user: string, usage: object, { model, ...call }: CallOptions & { model?: string } = {}): Promise<void> {
    return addUsage(this.transport, user, { ...call, json: { usage, model } });
  }

  /** Release this client's locks and leases, end its watches, and close its connections. */
  async close(): Promise<void> {
    await this.leases.revokeAll();
    await this.#commands.close();
    this.transport.close();
    this.#connection.close();
  }
}
