/** An AI persona's conversations, memories and emotions: `client.persona(name)`. */

import type { Documents, WatchOptions } from "./documents.js";
import { type Query, segment } from "./encoding.js";
import { Conflict, InvalidRequest, NotFound, Unavailable } from "./errors.js";
import { codePoints, lengthOf } from "./parts.js";
import { type ReplyText, TokenMerger } from "./replies.js";
import { ReplyReports } from "./reply_reports.js";
import { ReplyWriter, type StartedReply, type WriterOptions } from "./reply_writer.js";
import type { Body, Result, Schemas } from "./schemas.js";
import { type CausalSession, type LevelOptions, levelQuery, splitOptions } from "./session.js";
import { tokenBatches } from "./token_batches.js";
import type { Call, CallOptions } from "./transport.js";

type PromptFields = "name" | "instructions" | "card" | "window_tokens" | "shared" | "speaker" | "reply_to";

export interface ContextOptions extends Pick<Body<"/v1/personas/{name}/context", "post">, PromptFields | "remember"> {
  /** False leaves out the prompt, and returns only the quotes. */
  prompt?: boolean;
  size?: number;
  story?: string;
  conversation?: string;
  /** The user's, such as `Europe/Berlin`, for questions about a day. */
  time_zone?: string;
}

export const COLLECTION = "personas";
const IMPORT_MESSAGES = 200;
/** Below the browser listener's default limit. */
const IMPORT_BYTES = 100_000;
const BEYOND_ANY_TEXT = String(2 ** 30);

type NewMessage = Body<"/v1/personas/{name}/messages", "post">;
type MessageFields = Pick<NewMessage, "id" | "reply_to" | "reply_to_version" | "user" | "metadata" | "author_name">;
type Written = Required<Result<"/v1/personas/{name}/messages", "post">>;
type ConversationPage = Result<"/v1/personas/{name}/conversations", "get">;
/** `object` also accepts the interfaces that providers' SDKs declare, which have no index signature. */
type WithPayload = { payload?: object };
type Options<Fields> = CallOptions & Fields;
type Embedded<Fields> = Omit<Fields, "embedding"> & { embedding?: number[] | Float32Array | Float64Array | null };
export type Memory = Result<"/v1/personas/{name}/recall", "post">["memories"][number];
export type Message = Result<"/v1/personas/{name}/messages", "get">["messages"][number];
export type Conversation = ConversationPage["conversations"][number];
/** With `reset`, `messages` are the latest ones and replace all others. Otherwise they are new or edited; sort them by `position`. */
export type ConversationChange = Result<"/v1/personas/{name}/changes", "get">;
export type MessageMatch = Result<"/v1/users/{name}/messages", "get">["matches"][number];
export type ImportedMessage = Omit<Body<"/v1/personas/{name}/import", "post">["messages"][number], "payload"> & WithPayload;

/** At least one batch, which may be empty. */
function* batches(messages: Iterable<ImportedMessage>): Generator<ImportedMessage[]> {
  let batch: ImportedMessage[] = [];
  let size = 0;
  for (const message of messages) {
    const { length } = new TextEncoder().encode(JSON.stringify(message));
    if (batch.length && (batch.length === IMPORT_MESSAGES || size + length > IMPORT_BYTES)) {
      yield batch;
      [batch, size] = [[], 0];
    }
    batch.push(message);
    size += length;
  }
  yield batch;
}

/** A missing variable must not publish what is private, or replace or delete what is shared. */
function checkOwner(options: { user?: string }, shared = "character"): void {
  if ("user" in options && options.user === undefined) {
    throw new InvalidRequest(`user: found undefined, expected a user's ID; leave the option out for the shared ${shared}`, "bad_request");
  }
}

export async function* listConversations(session: CausalSession, path: string, query: Query, options: CallOptions) {
  for (let after: string | undefined, more = true; more; ) {
    const page = await session.send<ConversationPage>(COLLECTION, { ...options, method: "GET", path, query: { ...query, after } });
    yield* page.conversations;
    ({ cursor: after, more } = page);
  }
}

/** `any` lets a provider's SDK take them, whatever type it declares. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any
export type PromptMessages = any[];
export type Context = Schemas["Context"] & { readonly messages: PromptMessages };

/** `messages` is no enumerable property, since it may throw. */
function withMessages<T extends object>(result: T, { prompt }: Schemas["Context"]): T & { readonly messages: PromptMessages } {
  const get = () => {
    if (prompt) return prompt.messages;
    throw new Unavailable("the agent has sent no prompt: it could not read the character, it is too old, or `prompt` was false", "no_prompt");
  };
  return Object.defineProperty(result, "messages", { get }) as T & { readonly messages: PromptMessages };
}

export interface TurnOptions extends WriterOptions, ContextOptions, Pick<Body<"/v1/personas/{name}/turns", "post">, "regenerate" | "id" | "plan"> {
  metadata?: Record<string, unknown>;
}

export interface Turn {
  /** The whole prompt, in OpenAI's chat format. Throws Unavailable if the agent has assembled none. */
  readonly messages: PromptMessages;
  /** For the turn's other writes, such as a title or a memory. See `Persona.since`. */
  persona: Persona;
  conversation: string;
  /** The parts of the prompt. */
  context: Schemas["Context"];
  /** The IDs of the old messages that retention dropped for this turn. */
  dropped: string[];
  /** `recall` if an overload or a failure has left `context` empty. Else `background`, or absent. */
  shed?: string;
  reply: ReplyWriter;
}

type StartedTurn = Required<Schemas["TurnStart"]> & { reply: StartedReply };

export class Persona {
  readonly #session: CausalSession;
  readonly #level: Query;
  readonly #path: string;

  constructor(
    private readonly documents: Documents,
    readonly name: string,
    private readonly level: LevelOptions,
    private readonly startedAt?: number,
  ) {
    this.#session = documents.causal;
    this.#level = levelQuery(level);
    this.#path = `/v1/personas/${segment(name)}`;
  }

  /** A handle for work that began at this Unix time in seconds. Its writes throw Conflict if a deletion or an erasure has overtaken it. */
  since(started_at: number): Persona {
    return new Persona(this.documents, this.name, this.level, started_at);
  }

  #send<T>(method: Call["method"], action: string, call: Omit<Call, "method" | "path">): Promise<T> {
    const query = { ...this.#level, ...call.query };
    return this.#session.send(COLLECTION, { ...call, method, path: `${this.#path}/${action}`, query, started: this.startedAt });
  }

  /**
   * Append a message, and return its ID. An existing `id` replaces that message's content. Erasing `user`, by default the author, removes it.
   * `payload` is the whole message in a model provider's format; a `content` of null then stands for its text.
   * `on_dropped` receives the IDs of the old messages that retention dropped for this one.
   * `reply_to_version` keeps an answer with that version of its question, even if the user has selected another since.
   */
  async addMessage(
    conversation: string,
    author: string,
    content: string | null,
    options: Options<MessageFields & WithPayload & { on_dropped?: (ids: string[]) => void }> = {},
  ): Promise<string> {
    const [call, { on_dropped, ...fields }] = splitOptions(options);
    const json = { ...fields, conversation, author, content };
    const { id, dropped } = await this.#send<Written>("POST", "messages", { ...call, json });
    if (dropped) on_dropped?.(dropped);
    return id;
  }

  /** Start a message, or with `alternative_to` an alternative, whose text is written piece by piece. */
  async streamMessage(
    conversation: string,
    author: string,
    options: Options<MessageFields & WriterOptions & Pick<NewMessage, "alternative_to" | "branch">> = {},
  ): Promise<ReplyWriter> {
    const [call, { idle_timeout_s, ...fields }] = splitOptions(options);
    const json = { ...fields, conversation, author, streaming: true };
    const user = fields.user === author ? undefined : fields.user;
    return this.#writer(conversation, await this.#send("POST", "messages", { ...call, json }), call, { idle_timeout_s }, user);
  }

  /**
   * Store the user's message, assemble the prompt, and open the persona's reply, all in one request. Finishing the reply ends the turn.
   * `conversation` starts with `USER/`, and defaults to a new one in `story`. With a `question` of null, the reply follows its last message.
   * `regenerate` makes the reply an alternative of the last one, or of the one with this ID. With `question`, it replaces the last exchange.
   * `id` and `metadata` are the reply's. Throws PlanExceeded once the user's tokens have reached `plan`, such as `20000/day`.
   */
  async turn(user: string, question: string | null, options: Options<TurnOptions> = {}): Promise<Turn> {
    const [call, { idle_timeout_s, size = 8000, time_zone, prompt = true, ...fields }] = splitOptions(options);
    const json = { ...fields, user, question, bytes: size };
    const persona = this.since(this.startedAt ?? Date.now() / 1000);
    const query = { time_zone, prompt: prompt || undefined };
    const { conversation, context, dropped, shed, reply } = await this.#send<StartedTurn>("POST", "turns", { ...call, query, json });
    const writer = this.#writer(conversation, reply, call, { idle_timeout_s }, user);
    writer.prompt = context.prompt;
    return withMessages({ conversation, context, dropped, reply: writer, persona, ...(shed ? { shed } : {}) }, context);
  }

  /** Throws PlanExceeded once the user's tokens have reached `plan`. For a reply that is not opened by `turn`. */
  async checkPlan(user: string, plan: string, options: CallOptions = {}): Promise<void> {
    await this.#send("POST", "turns", { ...options, json: { user, plan, question: "", dry_run: true } });
  }

  /** The user's answers to tool calls, with each string masked or removed as the agent's plugins decide. */
  async moderate<T>(user: string, values: T[], options: CallOptions = {}): Promise<T[]> {
    const request = { ...options, method: "POST", path: `${this.#path}/moderate`, json: { user, values } } as const;
    return (await this.#session.transport.json<{ values: T[] }>(request)).values;
  }

  /** Write more into a message's selected version. Throws NotFound, or Conflict while it has another writer. */
  async continueMessage(conversation: string, id: string, options: Options<WriterOptions> = {}): Promise<ReplyWriter> {
    const [call, writing] = splitOptions(options);
    const user = conversation.includes("/") ? conversation.split("/")[0] : undefined;
    return this.#writer(conversation, await this.#send("POST", "continue", { ...call, query: { conversation, id } }), call, writing, user);
  }

  /** `user` is the one whom the reply answers. */
  #writer(conversation: string, started: StartedReply, call: CallOptions, options: WriterOptions, user?: string | null): ReplyWriter {
    const query = { conversation, id: started.id, alternative: started.alternative ?? started.id };
    const batches = tokenBatches.get(this.#session.transport);
    const post = async (json: object, hold_s?: number): Promise<Pick<ReplyText, "status" | "watched">> => {
      const wait_s = batches && hold_s; // a browser has few connections, so it does not wait
      const isAccepted = !wait_s && (await batches?.offer(json, { persona: this.name, ...query }));
      return isAccepted ? { status: "streaming" } : this.#send("POST", "stream", { timeout_s: call.timeout_s, query, json, wait_s });
    };
    const waitForEnd = async (signal: AbortSignal) => {
      const pages = this.#replyPages(query, BEYOND_ANY_TEXT, signal);
      while (!(await pages.next()).done);
    };
    const reports = user ? new ReplyReports(this.#session.transport, `${this.#path}/refusal`, { user, conversation, reply: started.id }) : undefined;
    return new ReplyWriter(started, { post, waitForEnd, signal: call.signal, reports }, options);
  }

  /** End a streaming message with its text so far, and return its status. That is not `stopped` if it had already ended. */
  async stopMessage(conversation: string, id: string, options: CallOptions = {}): Promise<ReplyText["status"]> {
    return (await this.#send<ReplyText>("POST", "stop", { ...options, query: { conversation, id } })).status;
  }

  /** The text of a message so far, and then each further piece, until it ends. Throws NotFound. */
  async *followMessage(conversation: string, id: string, { signal }: { signal?: AbortSignal } = {}): AsyncGenerator<string, void> {
    // This needs no database while the reply streams. It names no alternative if the reply has ended.
    const first = await this.#send<ReplyText>("GET", "stream", { query: { conversation, id }, signal });
    const message = first.alternative
      ? { content: first.text, status: first.status, selected: first.alternative }
      : await this.message(conversation, id, { signal });
    if (!message) throw new NotFound(`message ${id} is not in this conversation`, "message_not_found", 404);
    if (message.content) yield message.content;
    if (message.status !== "streaming") return;
    const reply = { conversation, id, alternative: message.selected ?? id };
    for await (const { text } of this.#replyPages(reply, String(codePoints(message.content)), signal)) if (text) yield text;
  }

  #tokens(conversation: string, { id, selected, content, parts }: Message, signal: AbortSignal): AsyncGenerator<ReplyText, void> {
    return this.#replyPages({ conversation, id, alternative: selected ?? id }, `${codePoints(content)}.${lengthOf(parts)}`, signal);
  }

  async *#replyPages(reply: Query, after: string, signal: AbortSignal | undefined): AsyncGenerator<ReplyText, void> {
    const fetchPage = (wait_s: number, watch: number) => this.#send<ReplyText>("GET", "stream", { query: { ...reply, after }, wait_s, watch, signal });
    for await (const page of this.#session.transport.poll(fetchPage, signal)) {
      yield page;
      if (page.status !== "streaming") return;
      after = page.cursor;
    }
  }

  /**
   * Append messages with their original times, in batches. Existing IDs are skipped; returns the number of new ones.
   * `metadata` becomes the conversation's, unless that has some.
   * Deleted messages are skipped too, as are those from before the conversation's deletion or erasure, unless you pass `restore`.
   */
  async importMessages(
    conversation: string,
    messages: Iterable<ImportedMessage>,
    { user, metadata, restore, ...options }: Options<{ user?: string; metadata?: Record<string, unknown>; restore?: boolean }> = {},
  ): Promise<number> {
    let imported = 0;
    for (const batch of batches(messages)) {
      const call = { ...options, query: { conversation, restore: restore ? "true" : undefined }, json: { messages: batch, user, metadata } };
      imported += (await this.#send<{ imported: number }>("POST", "import", call)).imported;
    }
    return imported;
  }

  /**
   * Store and select a regenerated version of the author's message, and return the alternative's ID.
   * With `branch`, the later messages stay with the earlier version, and the history continues from this one.
   */
  async addAlternative(
    conversation: string,
    message: string,
    author: string,
    content: string | null,
    { metadata, payload, branch, ...options }: Options<Pick<NewMessage, "metadata" | "branch"> & WithPayload> = {},
  ): Promise<string> {
    const json = { conversation, author, content, metadata, payload, branch, alternative_to: message };
    return (await this.#send<Written>("POST", "messages", { ...options, json })).alternative;
  }

  /**
   * Select an alternative by its ID, or replace the content or metadata of the selected one.
   * With `branch`, the later messages stay with the alternative that was selected. A message that has branches always does that.
   */
  async editMessage(conversation: string, id: string, edit: Options<Body<"/v1/personas/{name}/messages", "patch">>): Promise<void> {
    const [call, json] = splitOptions(edit);
    await this.#send("PATCH", "messages", { ...call, query: { conversation, id }, json });
  }

  async deleteMessage(conversation: string, id: string, options: CallOptions = {}): Promise<void> {
    await this.#send("DELETE", "messages", { ...options, query: { conversation, id } });
  }

  /** Delete and return the last message of the selected branch. Concurrent calls at one replica get different messages. */
  async popMessage(conversation: string, options: CallOptions = {}): Promise<Message | null> {
    for (;;) {
      const [last] = await this.history(conversation, { ...options, limit: 1 });
      if (!last) return null;
      try {
        await this.#send("POST", "pop", { ...options, query: { conversation, id: last.id } });
        return last;
      } catch (error) {
        if (!(error instanceof Conflict)) throw error;
      }
    }
  }

  /**
   * Delete a version and its branch. Throws Conflict for a message's only one.
   * If it was selected, the previous one takes its place, or else the next.
   */
  async deleteAlternative(conversation: string, message: string, alternative: string, options: CallOptions = {}): Promise<void> {
    // Without the parameter, the agent would delete the whole message.
    await this.#send("DELETE", "messages", { ...options, query: { conversation, id: message, alternative: alternative ?? "" } });
  }

  /** One message, of any branch. */
  async message(conversation: string, id: string, options: CallOptions = {}): Promise<Message | null> {
    return (await this.#send<{ message: Message | null }>("GET", "message", { ...options, query: { conversation, id } })).message;
  }

  /**
   * A page of the selected branch, oldest first. By default it has the latest messages, and with `oldest` the first.
   * `before` and `after` take a message's ID or `position`.
   */
  async history(
    conversation: string,
    options: Options<{ limit?: number; before?: string; after?: string; oldest?: boolean; all_branches?: boolean }> = {},
  ): Promise<Message[]> {
    const [call, query] = splitOptions(options);
    return (await this.#send<{ messages: Message[] }>("GET", "messages", { ...call, query: { ...query, conversation } })).messages;
  }

  /**
   * The latest `limit` messages, and then only what changes, across restarts of the agent.
   * With `tokens`, a streaming message changes with each piece of its `content`, instead of every few seconds.
   */
  async *watch(
    conversation: string,
    { tokens, ...options }: WatchOptions & { limit?: number; tokens?: boolean } = {},
  ): AsyncGenerator<ConversationChange, void> {
    if (!tokens) return yield* this.#changes(conversation, options);
    const ending = new AbortController();
    const end = () => ending.abort();
    if (options.signal?.aborted) return;
    options.signal?.addEventListener("abort", end);
    try {
      const merger = new TokenMerger((message, signal) => this.#tokens(conversation, message, signal));
      yield* merger.merge(this.#changes(conversation, { ...options, signal: ending.signal }));
    } finally {
      options.signal?.removeEventListener("abort", end);
      end();
    }
  }

  /** One step of `watch`, without waiting: what has changed since the cursor `after`, which may be nothing. */
  changes(conversation: string, options: Options<{ after?: string; limit?: number }> = {}): Promise<ConversationChange> {
    const [call, query] = splitOptions(options);
    return this.#send<ConversationChange>("GET", "changes", { ...call, query: { ...query, conversation } });
  }

  async *#changes(conversation: string, { after, limit, signal }: WatchOptions & { limit?: number }): AsyncGenerator<ConversationChange, void> {
    const fetchPage = (wait_s: number, watch: number) =>
      this.#send<ConversationChange>("GET", "changes", { query: { conversation, after, limit }, wait_s, watch, signal });
    for await (const change of this.#session.transport.poll(fetchPage, signal)) {
      if (change.reset || change.messages.length || change.deleted.length || change.metadata) yield change;
      after = change.cursor;
    }
  }

  /** In the order of their IDs: those with a message or metadata of `user`, those with a `prefix`, or those of `allUsers`. */
  async *conversations(selection: Options<{ user?: string; prefix?: string; allUsers?: boolean }> = {}): AsyncGenerator<Conversation, void> {
    const { user, prefix, allUsers, ...options } = selection;
    if (prefix && "user" in selection && !user && !allUsers) {
      // The agent would list every user's conversations with that prefix.
      throw new InvalidRequest("user: expected a user's ID; leave the option out to select by prefix", "bad_request");
    }
    yield* listConversations(this.#session, `${this.#path}/conversations`, { ...this.#level, user, prefix, all_users: allUsers }, options);
  }

  /** Replace it, creating the conversation if needed. Erasing `user` removes it. */
  async setConversationMetadata(conversation: string, metadata: Record<string, unknown>, { user, ...options }: Options<{ user?: string }> = {}) {
    const json: Body<"/v1/personas/{name}/conversations", "put"> = { metadata, user };
    await this.#send("PUT", "conversations", { ...options, query: { conversation }, json });
  }

  /** Change only these keys; null removes one. Throws NotFound if the conversation does not exist, such as after its deletion. */
  async patchConversationMetadata(conversation: string, changes: Record<string, unknown>, { user, ...options }: Options<{ user?: string }> = {}) {
    const json: Body<"/v1/personas/{name}/conversations", "patch"> = { metadata: changes, user };
    await this.#send("PATCH", "conversations", { ...options, query: { conversation }, json });
  }

  async deleteConversation(conversation: string, options: CallOptions = {}): Promise<void> {
    await this.#send("DELETE", "conversations", { ...options, query: { conversation } });
  }

  /**
   * Store or replace a memory, and return its ID. `importance` is 0 to 1, and 1 pins it. Erasing `user` removes the memory.
   * A backend passes `user`, or `lore` for what every user's prompt may quote. With neither, `id` must be that of a user's memory.
   */
  async remember(
    content: string,
    options: Options<Embedded<Omit<Body<"/v1/personas/{name}/memories", "post">, "content">> & { lore?: boolean }> = {},
  ): Promise<string> {
    const [call, { lore, ...fields }] = splitOptions(options);
    const query = { lore: lore ? "true" : undefined };
    return (await this.#send<Written>("POST", "memories", { ...call, query, json: { ...fields, content } })).id;
  }

  async forget(id: string, options: CallOptions = {}): Promise<void> {
    await this.#send("DELETE", "memories", { ...options, query: { id } });
  }

  /** Remove the memories that `recall` would select with these options, and return their number. Needs `user` or `lore`. */
  async forgetAll(options: Options<Body<"/v1/personas/{name}/forget", "post">> = {}): Promise<number> {
    const [call, json] = splitOptions(options);
    return (await this.#send<Result<"/v1/personas/{name}/forget", "post">>("POST", "forget", { ...call, json })).forgotten;
  }

  /**
   * The memories that best match the text `query`, the `embedding` or both, or else the best by importance and recency.
   * `where` selects those whose metadata has each of these values.
   * `user` selects those about one user, and `lore` adds the persona's own. Without `user`, a backend gets only the lore.
   */
  async recall(options: Options<Embedded<Body<"/v1/personas/{name}/recall", "post">>> = {}): Promise<Memory[]> {
    const [call, json] = splitOptions(options);
    return (await this.#send<{ memories: Memory[] }>("POST", "recall", { ...call, json })).memories;
  }

  /** The prompt that `turn` would give for the user's message `query`, and about `size` bytes of each kind of quote. It stores nothing. */
  async context(user: string, query: string, options: CallOptions & ContextOptions = {}): Promise<Context> {
    const [call, { size = 8000, time_zone, prompt = true, ...fields }] = splitOptions(options);
    const json = { ...fields, user, query, bytes: size };
    const context = await this.#send<Schemas["Context"]>("POST", "context", { ...call, query: { time_zone, prompt: prompt || undefined }, json });
    return withMessages(context, context);
  }

  /**
   * Serve this persona as a model, from the contents of a character card's file, a prompt, or both.
   * With `user`, it is that user's own character, which nobody else sees. `started_at` is that of `since`.
   * The other options are those of `completions.personas`.
   */
  async setCharacter(
    options: Options<Omit<Schemas["NewCharacter"], "card"> & { card?: Uint8Array; user?: string; started_at?: number }>,
  ): Promise<void> {
    checkOwner(options);
    const [call, { card, user, started_at, ...fields }] = splitOptions(options);
    const encoded = card && btoa(Array.from(card, (byte) => String.fromCharCode(byte)).join(""));
    await this.#character("PUT", user, { ...call, started: started_at ?? this.startedAt, json: { ...fields, card: encoded } });
  }

  /** What `setCharacter` has stored, with the texts of its card. */
  character({ user, ...call }: Options<{ user?: string }> = {}): Promise<Schemas["StoredCharacter"] | null> {
    return this.#character("GET", user, call);
  }

  /** Its chats and memories stay. */
  async deleteCharacter(options: Options<{ user?: string }> = {}): Promise<void> {
    checkOwner(options);
    const { user, ...call } = options;
    await this.#character("DELETE", user, call);
  }

  /** The route takes no consistency level or session. */
  async #character(method: Call["method"], user: string | undefined, call: Omit<Call, "method" | "path">) {
    const request = { ...call, method, path: `${this.#path}/character`, query: { ...call.query, user } };
    return (await this.#session.transport.json<Schemas["FoundCharacter"]>(request)).character;
  }

  /**
   * Add to emotions, which start at 0 and stay between -1 and 1. Concurrent changes add up.
   * With `user`, the mood is only in that user's prompts, and otherwise in everyone's. With `half_life_s`, the changes fade.
   */
  async feel(changes: Record<string, number>, options: Options<{ user?: string; half_life_s?: number }> = {}): Promise<void> {
    checkOwner(options, "mood");
    const { user, half_life_s, ...call } = options;
    await this.#send("POST", "emotions", { ...call, json: { changes, user, half_life_s } });
  }

  /** The shared emotions, or those towards one `user`. */
  async emotions({ user, ...call }: Options<{ user?: string }> = {}): Promise<Record<string, number>> {
    return (await this.#send<Result<"/v1/personas/{name}/emotions", "get">>("GET", "emotions", { ...call, query: { user } })).emotions;
  }

  /** Add to aspects of the relationship with a user, such as trust. They merge like emotions. */
  async relate(user: string, changes: Record<string, number>, options: CallOptions = {}): Promise<void> {
    await this.#send("POST", "relationships", { ...options, json: { user, changes } });
  }

  /** Aspects by user, of one `user`, or of `allUsers`. */
  async relationships(selection: Options<{ user?: string; allUsers?: boolean }> = {}): Promise<Record<string, Record<string, number>>> {
    const { user, allUsers, ...options } = selection;
    const call = { ...options, query: { user, all_users: allUsers } };
    return (await this.#send<Result<"/v1/personas/{name}/relationships", "get">>("GET", "relationships", call)).relationships;
  }
}
