/** Geo-replicated documents: `client.documents`. */

import { checkConditions } from "./conditions.js";
import { type Query, duration, segment } from "./encoding.js";
import { InvalidRequest } from "./errors.js";
import type { Body, Result } from "./schemas.js";
import { CausalSession, type LevelOptions, levelQuery, splitOptions } from "./session.js";
import type { Call, CallOptions, Transport } from "./transport.js";
import type { Update } from "./update.js";

type Page = Result<"/v1/documents/{collection}", "get">;
export type Fields = Record<string, unknown>;
/** `consistency` is the level that was met, and `degraded` tells whether that is a fallback. Only `if_match` and `if_absent` yield an `etag`. */
export type Receipt = Result<"/v1/documents/{collection}/{id}", "post">;
/** Pass `etag` to a write as `if_match`. */
export type Snapshot<T = Fields> = Omit<Page["documents"][number], "value"> & Pick<Page, "consistency" | "degraded"> & { value: T };
/**
 * `value` is null after a deletion. Pass `cursor` to `watch` as `after` to resume.
 * With `reset`, which has no `id`, a resumed watch has missed deletions and starts again: drop what it has delivered.
 */
export type DocumentChange<T = Fields> = Snapshot<T | null> & { cursor: string; reset?: boolean };
export type DocumentQuery = Omit<Body<"/v1/queries/{collection}", "post">, "after">;
/** `pending` lists the replicas whose latest writes may be missing. */
export type Export = Omit<Result<"/v1/subjects/{name}", "get">, "cursor" | "more">;
/**
 * `pending` lists the replicas that have not confirmed yet. They erase the data as soon as they reconnect.
 * `stale_destinations` may keep data that a restore has undone. Waiting does not help: an operator must empty and refill them.
 * `replaced_stores` are the directories in which a restore has kept a former store. An operator must delete them.
 * `undecided` names the setting for each collection whose documents have the user's numeric ID but no owner.
 */
export type Erasure = Result<"/v1/subjects/{name}", "delete">;
/** Objects merge, null removes a field, and other values replace it. */
export type MergePatch<T> = { [Name in keyof T]?: (T[Name] extends unknown[] ? T[Name] : MergePatch<T[Name]>) | null };

export interface EraseOptions extends CallOptions {
  wait_s?: number;
  /** True by default. False also covers the persona with this name. */
  user_only?: boolean;
  /** The agents erase once more after this long, which covers documents that running jobs still write. */
  repeat_after_s?: number;
}

type Extent = { user_only: boolean } | { persona: true };

export interface WatchOptions {
  /** The `cursor` of the last change that was handled. */
  after?: string;
  /** Ends the iteration. */
  signal?: AbortSignal;
}

export interface DocumentOptions extends LevelOptions {
  /** Writes throw Conflict after a deletion or an erasure since this Unix time in seconds. By default, it is the handle's last read. */
  started_at?: number;
}

/** A false condition throws CompareFailed. Conditions hold across all replicas, unless the handle names a level below `strong`. */
export interface WriteOptions extends CallOptions {
  /** The user whose export and erasure include the new values. */
  subject?: string;
  /** Delete the document after this long. Infinity cancels that. */
  ttl_s?: number;
  if_match?: string;
  if_absent?: boolean;
}

const QUERY_PAGE = 100;
const SCAN_PAGE = 1000;

/** JSON omits an undefined field, so the query would match every value of it, such as every user's documents. */
function checkFilter(where: DocumentQuery["where"]): void {
  for (const [field, test] of Object.entries<unknown>(where ?? {})) {
    if (test === undefined) throw new InvalidRequest(`where.${field}: found undefined, expected a value, null or a range`, "bad_request");
  }
}

function collectionPath(collection: string): string {
  if (collection.includes("/")) throw new InvalidRequest(`collection: found "${collection}", expected a name without a slash`, "bad_request");
  return `/v1/documents/${segment(collection)}`;
}

/** Stands in for a missing `etag`. As `if_match`, it is refused, whereas undefined would make the write unconditional. */
const NO_ETAG = "";

function snapshots<T>({ documents, consistency, degraded }: Page): Snapshot<T>[] {
  return documents.map((document) => ({ etag: NO_ETAG, ...document, value: document.value as T, consistency, degraded }));
}

/** The page's existing documents that are not in `delivered`, to which it adds them. A write can move a document to a later page. */
function undelivered<T>(page: Page, delivered: Set<string>): Snapshot<T>[] {
  const fresh = snapshots<T>(page).filter(({ id, value }) => value !== null && !delivered.has(id));
  for (const { id } of fresh) delivered.add(id);
  return fresh;
}

async function* watch<T>(session: CausalSession, collection: string, query: Query, options: WatchOptions): AsyncGenerator<DocumentChange<T>, void> {
  const { signal } = options;
  let { after = "" } = options;
  const isResumed = after !== "";
  const delivered = new Set<string>();
  const read = (after: string, watch: number, wait_s?: number) =>
    session.send<Page>(collection, { method: "GET", path: collectionPath(collection), query: { ...query, after }, wait_s, watch, signal });

  /** A document that a failover has lost leaves no deletion behind, so this looks for the delivered ones in a full listing. */
  async function withLostDocuments(page: Page, watch: number): Promise<Page> {
    const absent = new Set(delivered);
    for (const { id } of page.documents) absent.delete(id);
    for (let cursor = "", more = true; more && absent.size; ) {
      const listed = await read(cursor, watch);
      for (const { id } of listed.documents) absent.delete(id);
      ({ cursor, more } = listed);
    }
    const deletions = [...absent].map((id) => ({ collection, id, value: null, conflicts: [] }));
    return { ...page, documents: [...deletions, ...page.documents] };
  }

  async function fetchPage(wait_s: number, watch: number): Promise<Page> {
    const page = await read(after, watch, wait_s);
    return page.restarted ? withLostDocuments(page, watch) : page;
  }

  for await (const page of session.transport.poll(fetchPage, signal)) {
    if (isResumed && page.reset) {
      // Only the caller knows which documents it holds.
      const { consistency, degraded } = page;
      yield { collection, id: "", value: null, conflicts: [], consistency, degraded, cursor: after, reset: true };
      return yield* watch<T>(session, collection, query, { ...options, after: "" });
    }
    session.transport.recentReads.record(collection, page.documents, Date.now());
    for (const { id, value } of page.documents) {
      if (value === null) delivered.delete(id);
      else delivered.add(id);
    }
    yield* snapshots<T | null>(page).map((snapshot, index, all) => ({ ...snapshot, cursor: index === all.length - 1 ? page.cursor : after }));
    after = page.cursor;
  }
}

export interface ListingOptions {
  prefix?: string;
  /** Do not fetch the documents that were deleted before the call: the default of `scan`. */
  skip_deleted?: boolean;
}

/** One causal session: reads include everything that it has written or read before, in any region. */
export class Documents {
  /** Shared with the personas of this session. */
  readonly causal: CausalSession;

  constructor(transport: Transport) {
    this.causal = new CausalSession(transport);
  }

  /** The session token. Pass it to `resume` or `newSession` in another process or region, in either SDK. */
  get session(): string {
    return this.causal.token;
  }

  /** Add another session's history to this one. */
  resume(token: string): void {
    this.causal.resume(token);
  }

  /** An independent session. Use one per user, so that one user's token cannot delay the others. */
  newSession(token = ""): Documents {
    const documents = new Documents(this.causal.transport);
    documents.resume(token);
    return documents;
  }

  /** `T` describes the fields. It is not checked at run time. */
  document<T extends object = Fields>(collection: string, id: string, { started_at, ...level }: DocumentOptions = {}): Document<T> {
    return new Document(this.causal, collection, id, levelQuery(level), started_at);
  }

  async #readPage(collection: string, call: Call): Promise<Page> {
    const askedMs = Date.now();
    const page = await this.causal.send<Page>(collection, call);
    this.causal.transport.recentReads.record(collection, page.documents, askedMs);
    return page;
  }

  /** All documents, or those with an ID prefix or with conflicts. Each appears once, even if it changes during the scan. */
  async *scan<T = Fields>(collection: string, options: CallOptions & LevelOptions & ListingOptions & { conflicts?: boolean } = {}) {
    const [call, { prefix, conflicts, skip_deleted, ...level }] = splitOptions(options);
    const read = (after: string | undefined) => {
      const selection = { prefix, conflicts, skip_deleted: skip_deleted !== false || undefined };
      const query = { ...levelQuery(level), ...selection, limit: SCAN_PAGE, after };
      return this.#readPage(collection, { ...call, method: "GET", path: collectionPath(collection), query });
    };
    const delivered = new Set<string>();
    for (let after: string | undefined, more = true; more; ) {
      const page: Page = await read(after);
      yield* undelivered<T>(page, delivered);
      ({ cursor: after, more } = page);
    }
  }

  /** Documents by the collection's declared indexes: `{ where: { guild: "red", score: { gte: 10 } } }`. */
  async *query<T = Fields>(collection: string, { limit = Infinity, ...query }: DocumentQuery, options: CallOptions & LevelOptions = {}) {
    checkFilter(query.where);
    const [call, level] = splitOptions(options);
    const path = `/v1/queries/${segment(collection)}`;
    const delivered = new Set<string>();
    for (let after: string | undefined, more = true; more && delivered.size < limit; ) {
      const json = { ...query, after, limit: Math.min(limit - delivered.size, QUERY_PAGE) };
      const page = await this.#readPage(collection, { ...call, method: "POST", path, query: levelQuery(level), json });
      yield* undelivered<T>(page, delivered);
      ({ cursor: after, more } = page);
    }
  }

  /** Every document's current state, then its changes, across restarts of the agent. Rapid changes may be coalesced. */
  watch<T = Fields>(collection: string, options: WatchOptions & LevelOptions & ListingOptions = {}) {
    const { prefix, skip_deleted } = options;
    return watch<T>(this.causal, collection, { ...levelQuery(options), prefix, skip_deleted }, options);
  }

  /** The local replica's lag, backlog and conflicts, and its view of the other replicas. */
  async status(options: CallOptions = {}): Promise<Result<"/v1/documents", "get">> {
    return this.causal.transport.json({ ...options, method: "GET", path: "/v1/documents" });
  }

  /** A user's data, after waiting up to `wait_s` to sync with every replica. */
  async export(subject: string, { user_only = true, ...options }: Omit<EraseOptions, "repeat_after_s"> = {}): Promise<Export> {
    return this.#export(subject, { user_only }, options);
  }

  async #export(subject: string, extent: Extent, { wait_s = 10, ...options }: CallOptions & { wait_s?: number }): Promise<Export> {
    const call = { ...options, method: "GET" as const, path: `/v1/subjects/${segment(subject)}` };
    let page = await this.causal.send<Result<"/v1/subjects/{name}", "get">>("", { ...call, query: extent, wait_s });
    const { documents, complete, pending, restricted, undecided } = page;
    while (page.more) {
      page = await this.causal.send("", { ...call, query: { after: page.cursor, ...extent }, wait_s: 0 });
      documents.push(...page.documents);
    }
    return { documents, complete, pending, restricted, ...(undecided && { undecided }) };
  }

  /** Erase a user's data everywhere, and wait up to `wait_s` for confirmation. */
  async erase(subject: string, { user_only = true, ...options }: EraseOptions = {}): Promise<Erasure> {
    return this.#erase(subject, { user_only }, options);
  }

  async #erase(subject: string, extent: Extent, { wait_s = 10, repeat_after_s, ...options }: EraseOptions): Promise<Erasure> {
    const query = { repeat_after: repeat_after_s === undefined ? undefined : duration(repeat_after_s), ...extent };
    return this.causal.send("", { ...options, method: "DELETE", path: `/v1/subjects/${segment(subject)}`, query, wait_s });
  }

  /** A persona's data, with every user's chats with it. */
  async exportPersona(persona: string, options: Omit<EraseOptions, "repeat_after_s" | "user_only"> = {}): Promise<Export> {
    return this.#export(persona, { persona: true }, options);
  }

  /** Erase a persona, with every user's chats with it. A user with the same name stays. */
  async erasePersona(persona: string, options: Omit<EraseOptions, "user_only"> = {}): Promise<Erasure> {
    return this.#erase(persona, { persona: true }, options);
  }

  /** The progress of an earlier `erasePersona`. */
  async personaErasure(persona: string, options: CallOptions & { wait_s?: number } = {}): Promise<Erasure> {
    return this.causal.send("", { ...options, method: "GET", path: `/v1/subjects/${segment(persona)}/erasure`, query: { persona: true } });
  }

  /** Declare that an erased user is back, so that others may write about them again. The user's own message does the same. */
  async readmit(user: string, options: CallOptions = {}): Promise<void> {
    await this.causal.send("", { ...options, method: "POST", path: `/v1/subjects/${segment(user)}/return` });
  }

  /** The progress of an earlier `erase`. */
  async erasure(subject: string, options: CallOptions & { wait_s?: number } = {}): Promise<Erasure> {
    return this.causal.send("", { ...options, method: "GET", path: `/v1/subjects/${segment(subject)}/erasure` });
  }
}

/** Each write is applied once, even across retries. */
export class Document<T extends object = Fields> {
  readonly #path: string;
  /** The agent's time of the last `get`, if that found the document. A watch leaves it, since the caller may still hold that copy. */
  #lastRead: string | undefined;

  constructor(
    private readonly session: CausalSession,
    readonly collection: string,
    readonly id: string,
    private readonly level: Query,
    private readonly startedAt?: number,
  ) {
    this.#path = `${collectionPath(collection)}/${segment(id)}`;
  }

  /** Null if the document has no fields. */
  async get(options: CallOptions = {}): Promise<Snapshot<T> | null> {
    const call: Call = { ...options, method: "GET", path: this.#path, query: this.level, expect: [404] };
    const askedMs = Date.now();
    const snapshot = await this.session.send<Snapshot<T> | null>(this.collection, call, (started) => (this.#lastRead = started));
    this.session.transport.recentReads.record(this.collection, [this], askedMs);
    return snapshot;
  }

  /** Replace the document. */
  put(value: T, options: WriteOptions = {}): Promise<Receipt> {
    return this.#write("PUT", value, options);
  }

  patch(changes: MergePatch<T>, options: WriteOptions = {}): Promise<Receipt> {
    return this.#write("PATCH", changes, options);
  }

  /** Apply operations that merge with concurrent ones, such as increments. */
  update({ operations, conditions }: Update, { subject, ...options }: WriteOptions = {}): Promise<Receipt> {
    return this.#write("POST", { operations, subject, conditions: conditions.length ? conditions : undefined }, options);
  }

  delete(options: CallOptions & { if_match?: string } = {}): Promise<Receipt> {
    return this.#write("DELETE", undefined, options);
  }

  /** The current state, if the document was ever written, then its changes. */
  watch(options: WatchOptions = {}) {
    return watch<T>(this.session, this.collection, { ...this.level, id: this.id }, options);
  }

  async #write(method: Call["method"], json: unknown, options: WriteOptions): Promise<Receipt> {
    checkConditions(options);
    const [call, { subject, ttl_s, if_match, if_absent }] = splitOptions(options);
    if (if_match === NO_ETAG) throw new InvalidRequest("if_match: expected the etag of a snapshot", "bad_request");
    const mayBeCopy = method === "PUT" || method === "PATCH";
    const read_ms = mayBeCopy ? this.session.transport.recentReads.latest(this.collection, this.id) : undefined;
    const query = { ...this.level, subject, read_ms, ttl: ttl_s === Infinity ? "none" : duration(ttl_s) };
    const headers = { "If-Match": if_match, "If-None-Match": if_absent ? "*" : undefined };
    const started = this.startedAt ?? this.#lastRead;
    const receipt = await this.session.send<Receipt>(this.collection, { ...call, method, path: this.#path, query, headers, json, started });
    if (method === "DELETE") this.#lastRead = undefined;
    return { etag: NO_ETAG, ...receipt };
  }
}
