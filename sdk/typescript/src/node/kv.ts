/** The replicated key-value store: `sidecar.kv`. */

import { checkConditions } from "../conditions.js";
import { type Bytes, type Query, duration, segment, toBytes, toText } from "../encoding.js";
import { Compacted, InvalidRequest } from "../errors.js";
import type { Schemas } from "../schemas.js";
import { type CallOptions, type Transport, failure, parse } from "../transport.js";
import type { Commands } from "./commands.js";

type ItemFields = Partial<Schemas["Item"]>;

/** A key with its value. `version` starts at 1 and grows with each write; `lease` is 0 if there is none. */
export class Item {
  /** The key as text. `key_bytes` preserves one that is not UTF-8. */
  readonly key: string;
  readonly key_bytes: Uint8Array;
  readonly value: Uint8Array;
  readonly create_revision: number;
  readonly mod_revision: number;
  readonly version: number;
  readonly lease: number;

  constructor(fields: ItemFields) {
    const decode = (text = "", base64?: string) => (base64 === undefined ? Buffer.from(text) : Buffer.from(base64, "base64"));
    this.key_bytes = decode(fields.key, fields.key_base64);
    this.key = toText(this.key_bytes);
    this.value = decode(fields.value, fields.value_base64);
    this.create_revision = fields.create_revision ?? 0;
    this.mod_revision = fields.mod_revision ?? 0;
    this.version = fields.version ?? 0;
    this.lease = fields.lease ?? 0;
  }

  get text(): string {
    return toText(this.value);
  }

  json<T = unknown>(): T {
    return JSON.parse(this.text) as T;
  }
}

export interface KvEvent {
  kind: "put" | "delete";
  /** For a deletion, only the key. */
  item: Item;
  /** A transaction's events share one revision. */
  revision: number;
  /** The key was deleted because its lease ended. */
  expired: boolean;
}

/** Items in key order as of `revision`. Pass `next` as `after` for the next page. */
export interface KvPage {
  items: Item[];
  revision: number;
  next: string | undefined;
}

/** A prefix, or the keys from `start` up to but excluding `end`. */
export type KeyRange = Bytes | { start?: Bytes; end?: Bytes };

export interface KvReadOptions extends CallOptions {
  consistency?: "linearizable" | "lease" | "stale";
  max_staleness_s?: number;
}

/** A false condition throws CompareFailed. 0 means that the key does not exist. */
export interface KvConditions extends CallOptions {
  if_revision?: number;
  if_version?: number;
}

export interface KvPutOptions extends KvConditions {
  if_absent?: boolean;
  /** Delete the key after this long, unless it is written again. */
  ttl_s?: number;
  /** Delete the key when this lease ends. */
  lease?: number;
}

export interface KvWatchOptions {
  after?: number;
  signal?: AbortSignal;
  max_outage_s?: number;
}

function rangeQuery(range: KeyRange): Query {
  return typeof range === "string" || range instanceof Uint8Array ? { prefix: range } : { start: range.start, end: range.end };
}

/** Each write is applied once, even across retries. */
export class Kv {
  readonly #commands: Commands;
  readonly #transport: Transport;

  constructor(commands: Commands) {
    this.#commands = commands;
    this.#transport = commands.transport;
  }

  #read(path: string, query: Query, { consistency, max_staleness_s, ...options }: KvReadOptions) {
    return { ...options, method: "GET" as const, path, query: { ...query, consistency, max_staleness: duration(max_staleness_s) } };
  }

  /** Null if the key does not exist. */
  async get(key: Bytes, options: KvReadOptions = {}): Promise<Item | null> {
    const call = this.#read(`/v1/kv/${segment(key)}`, {}, options);
    const response = await this.#transport.request({ ...call, headers: { Accept: "application/json" }, expect: [404] });
    if (response.status !== 404) return new Item(parse(response));
    if (response.header("pilotfish-revision") === undefined) throw failure(response);
    return null;
  }

  async put(key: Bytes, value: Bytes, options: KvPutOptions = {}): Promise<Schemas["Put"]> {
    checkConditions(options);
    const { if_revision, if_version, if_absent, ttl_s, lease, ...rest } = options;
    const query = { if_revision, if_version, if_absent: if_absent || undefined, ttl: duration(ttl_s), lease };
    return this.#commands.send({ ...rest, method: "PUT", path: `/v1/kv/${segment(key)}`, query, body: toBytes(value) });
  }

  /** Returns whether the key existed. */
  async delete(key: Bytes, options: KvConditions = {}): Promise<boolean> {
    checkConditions(options);
    const { if_revision, if_version, ...rest } = options;
    const call = { ...rest, path: `/v1/kv/${segment(key)}`, query: { if_revision, if_version } };
    return (await this.#commands.send<Schemas["Deleted"]>({ ...call, method: "DELETE" })).deleted > 0;
  }

  /** One page. `scan` reads every page. */
  async range(range: KeyRange = "", options: KvReadOptions & { limit?: number; after?: string; keys_only?: boolean } = {}): Promise<KvPage> {
    const { limit = 500, after, keys_only, ...rest } = options;
    const page = await this.#transport.json<Schemas["Page"]>(this.#read("/v1/kv", { ...rangeQuery(range), limit, after, keys_only }, rest));
    return { items: (page.items ?? []).map((item) => new Item(item)), revision: page.revision, next: page.more ? page.next : undefined };
  }

  /** Every item in a range. Concurrent writes may or may not be visible. */
  async *scan(range: KeyRange = "", options: KvReadOptions & { keys_only?: boolean } = {}): AsyncGenerator<Item, void> {
    let after: string | undefined;
    do {
      const page = await this.range(range, { ...options, after });
      yield* page.items;
      after = page.next;
    } while (after !== undefined);
  }

  async count(range: KeyRange = "", options: KvReadOptions = {}): Promise<number> {
    return (await this.#transport.json<Schemas["Page"]>(this.#read("/v1/kv", { ...rangeQuery(range), count: true }, options))).count ?? 0;
  }

  /** Returns the number of keys deleted. Keys that are added concurrently may remain. */
  async deleteRange(range: KeyRange, options: CallOptions = {}): Promise<number> {
    const query = rangeQuery(range);
    if (Object.values(query).every((bound) => bound === undefined)) {
      throw new InvalidRequest('found no range, expected a prefix, start or end: use "" for all keys', "bad_request");
    }
    for (let deleted = 0; ; ) {
      const batch = await this.#commands.send<Schemas["Deleted"]>({ ...options, method: "DELETE", path: "/v1/kv", query });
      deleted += batch.deleted;
      if (!batch.more) return deleted;
    }
  }

  /** Run `then` if every comparison in `if` holds, otherwise `else`, atomically. */
  async txn(transaction: Schemas["Txn"], options: CallOptions = {}): Promise<Schemas["Txned"]> {
    return this.#commands.send({ ...options, method: "POST", path: "/v1/txn", json: transaction });
  }

  /**
   * Each change once and in order, `after` a revision or from the start of iteration, across restarts of the agent. Throws Compacted if
   * missed changes cannot be recovered. With `max_outage_s`, it also throws once its requests have been failing for that long.
   */
  async *watch(range: KeyRange = "", options: KvWatchOptions = {}): AsyncGenerator<KvEvent, void> {
    const { signal } = options;
    let { after } = options;
    let isQuiet = true;
    const fetchPage = async (wait_s: number) => {
      if (isQuiet) {
        const { revision } = await this.range(range, { limit: 1, keys_only: true, signal });
        after ??= revision;
        if (revision < after) throw new Compacted(`the store is at revision ${revision}, before ${after}: it was reset`, "compacted", 410);
      }
      const query = { ...rangeQuery(range), after, wait: duration(wait_s) };
      return this.#transport.json<Schemas["Events"]>({ method: "GET", path: "/v1/events", query, wait_s, signal });
    };
    for await (const page of this.#transport.poll(fetchPage, signal, options.max_outage_s)) {
      for (const event of page.events) {
        yield { kind: event.type, item: new Item(event), revision: event.revision, expired: event.expired ?? false };
      }
      after = page.revision;
      isQuiet = !page.events.length;
    }
  }
}
