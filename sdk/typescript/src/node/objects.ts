/** The object cache: `sidecar.objects`. */

import { isTransient } from "../classify.js";
import { checkConditions } from "../conditions.js";
import { type Bytes, type Query, duration, randomId, segment, toBytes, toJson, toText } from "../encoding.js";
import { Full, TooLarge } from "../errors.js";
import type { Schemas } from "../schemas.js";
import { type CallOptions, type HttpResponse, type Transport, failure, now, parse } from "../transport.js";

/** How long `getOrLoad` retries an unreachable agent before it calls the loader. */
const BRIEF_S = 0.1;
const VERSIONS_MAX = 4096;

/** `decode` must throw for data in another format. */
export interface Codec<T> {
  content_type: string;
  encode(value: T): Uint8Array;
  decode(data: Uint8Array): T;
}

export const BYTES: Codec<Uint8Array> = { content_type: "application/octet-stream", encode: toBytes, decode: (data) => data };
export const TEXT: Codec<string> = { content_type: "text/plain; charset=utf-8", encode: toBytes, decode: toText };
const JSON_CODEC: Codec<unknown> = {
  content_type: "application/json",
  encode: (value) => toBytes(toJson(value)),
  decode: (data) => JSON.parse(toText(data)) as unknown,
};

export interface CachedObject<T> {
  value: T;
  /** Pass it as `if_version` or `seen`. */
  version: string;
  /** The agent's memory (l1), another agent, regional or global Redis, or expired but within the grace period. */
  layer: "l1" | "peer" | "l2" | "l3" | "stale";
  age_s: number;
}

/** Unset fields use the namespace's defaults. */
export interface ObjectOptions extends CallOptions {
  ttl_s?: number;
  stale_s?: number;
  tags?: string[];
  data_type?: NonNullable<Schemas["ObjectBatch"]["put"]>[number]["type"];
  affinity?: string;
}

type Loader<T> = () => T | null | Promise<T | null>;

function objectQuery({ ttl_s, stale_s, tags, data_type, affinity }: ObjectOptions): Query {
  if (tags?.some((tag) => tag.includes(","))) throw new TypeError("tags must not contain commas");
  return { ttl: duration(ttl_s), stale: duration(stale_s), tags: tags?.join(",") || undefined, type: data_type, affinity };
}

/** A version looks like `eu=19a2f3b4c5d60000+us=19a2f3b4c5000001@web-7`. The newest timestamp orders it, then the writer. */
function rank(version: string): string {
  const [vector = "", writer = ""] = version.split("@");
  const stamps = vector.split("+").map((part) => part.slice(part.lastIndexOf("=") + 1).padStart(32, "0"));
  return stamps.sort().at(-1) + writer.replace(/%([\da-f]{2})/gi, (_, hex: string) => String.fromCharCode(parseInt(hex, 16)));
}

/** A read never returns a version older than one that this client has recently read or written. */
export class Namespace<T> {
  readonly #path: string;

  /** `versions` has the newest version of recently used objects, by path. */
  constructor(
    private readonly transport: Transport,
    readonly name: string,
    private readonly codec: Codec<T>,
    private readonly versions: Map<string, string>,
  ) {
    this.#path = `/v1/objects/${segment(name)}`;
  }

  /** Null on a miss. `fresh` excludes stale objects; `seen` sets a minimum version, such as another client's. */
  async get(key: Bytes, { fresh, seen, ...options }: CallOptions & { fresh?: boolean; seen?: string } = {}): Promise<CachedObject<T> | null> {
    const response = await this.#read(this.#of(key), { fresh }, options, seen);
    if (response.status === 404) return null;
    return {
      value: this.codec.decode(response.body),
      version: response.header("pilotfish-version") ?? "",
      layer: response.header("pilotfish-cache") as CachedObject<T>["layer"],
      age_s: Number(response.header("age") ?? 0),
    };
  }

  /** Throws CompareFailed if `if_version` or `if_absent` does not hold. */
  async put(key: Bytes, value: T, options: ObjectOptions & { if_version?: string; if_absent?: boolean } = {}): Promise<Schemas["ObjectWritten"]> {
    checkConditions(options);
    const { if_version, if_absent, timeout_s, signal } = options;
    const headers = {
      "Content-Type": this.codec.content_type,
      "If-Match": if_version ? `"${if_version}"` : undefined,
      "If-None-Match": if_absent ? "*" : undefined,
      "Idempotency-Key": if_version || if_absent ? randomId() : undefined,
    };
    const call = { path: this.#of(key), query: objectQuery(options), headers, body: this.codec.encode(value), timeout_s, signal };
    const written = await this.transport.json<Schemas["ObjectWritten"]>({ ...call, method: "PUT" });
    this.#note(call.path, written.version);
    return written;
  }

  /** Delete the object from every layer. */
  async delete(key: Bytes, options: CallOptions = {}): Promise<void> {
    const path = this.#of(key);
    this.#note(path, (await this.transport.json<Schemas["ObjectWritten"]>({ ...options, method: "DELETE", path })).version);
  }

  /** Purge a tag or the whole namespace everywhere. Returns the number removed from this agent's memory. */
  async purge(which: { tag: string } | { everything: true }, options: CallOptions = {}): Promise<number> {
    const query = "tag" in which ? { tag: which.tag } : { all: which.everything };
    return (await this.transport.json<Schemas["ObjectsPurged"]>({ ...options, method: "DELETE", path: this.#path, query })).purged_here;
  }

  /**
   * The cached value, or else the result of `load`, which is cached even if null.
   *
   * One caller in the fleet gets the fill lease, for `lease_s`. The rest load the value themselves after `wait_s`, or as soon as that load
   * fails or cannot be cached. A stale value is returned immediately and refreshed in the background, unless `fresh` is set. If the agent
   * is unavailable, the value is loaded without caching.
   */
  async getOrLoad(
    key: Bytes,
    load: Loader<T>,
    options: ObjectOptions & { lease_s?: number; wait_s?: number; fresh?: boolean } = {},
  ): Promise<T | null> {
    const { lease_s = 10, wait_s = 5, timeout_s = BRIEF_S, signal } = options;
    const lease = { lease: duration(lease_s), wait: duration(wait_s), fresh: options.fresh || undefined };
    const [path, query] = [this.#of(key), objectQuery(options)];
    let token: string | undefined;
    for (const refresh of [undefined, true]) {
      let response: HttpResponse;
      try {
        response = await this.#read(path, { ...lease, refresh }, { timeout_s, signal, wait_s });
      } catch (error) {
        if (isTransient(error) || error instanceof Full) break;
        throw error;
      }
      token = response.header("pilotfish-fill");
      if (response.status === 404) {
        if (parse<Schemas["ObjectError"]>(response).error === "known_absent") return null;
        break;
      }
      try {
        const value = this.codec.decode(response.body);
        if (token) this.#load(path, load, query, token).catch(() => undefined); // the next read retries
        return value;
      } catch {
        if (token) break; // written with another codec: reload it even if it is fresh
      }
    }
    return this.#load(path, load, query, token);
  }

  async #load(path: string, load: Loader<T>, options: Query, token: string | undefined): Promise<T | null> {
    if (!token) return (await load()) ?? null;
    const call = { path, timeout_s: BRIEF_S, idempotent: false };
    const began = now();
    let isFilled = false;
    try {
      const value = (await load()) ?? null;
      const query = value === null ? { negative: true, tags: options.tags } : { ...options, cost: duration(now() - began) };
      const headers = { "Content-Type": this.codec.content_type, "Pilotfish-Fill": token };
      const body = value === null ? new Uint8Array() : this.codec.encode(value);
      try {
        const response = await this.transport.request({ ...call, method: "PUT", query, headers, body, expect: [409, 412] });
        this.#note(path, response.header("pilotfish-version"));
        isFilled = true;
      } catch (error) {
        if (!(isTransient(error) || error instanceof TooLarge || error instanceof Full)) throw error;
      }
      return value;
    } finally {
      // Releasing the fill lease unblocks the waiters.
      if (!isFilled) await this.transport.request({ ...call, method: "DELETE", query: { fill: token } }).catch(() => undefined);
    }
  }

  #of(key: Bytes): string {
    return `${this.#path}/${segment(key)}`;
  }

  async #read(path: string, query: Query, options: CallOptions & { wait_s?: number }, seen?: string): Promise<HttpResponse> {
    const headers = { "Pilotfish-Seen": seen || this.versions.get(path) };
    const response = await this.transport.request({ ...options, method: "GET", path, query, headers, expect: [404] });
    if (response.header("pilotfish-cache") === undefined) throw failure(response);
    this.#note(path, response.header("pilotfish-version"));
    return response;
  }

  #note(path: string, version: string | undefined): void {
    if (!version) return;
    const before = this.versions.get(path);
    this.versions.delete(path);
    const [oldest] = this.versions.keys();
    if (oldest !== undefined && this.versions.size >= VERSIONS_MAX) this.versions.delete(oldest);
    this.versions.set(path, before && rank(before) > rank(version) ? before : version);
  }
}

export class Objects {
  readonly #versions = new Map<string, string>();

  constructor(private readonly transport: Transport) {}

  /** Values are JSON unless another codec is given. */
  namespace<T = unknown>(name: string, codec = JSON_CODEC as Codec<T>): Namespace<T> {
    return new Namespace(this.transport, name, codec, this.#versions);
  }
}
