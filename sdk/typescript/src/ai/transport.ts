/** Connects the AI SDK's `useChat` to a persona's conversations. A chat's ID is the conversation's name. */

import { type ChatTransport, DefaultChatTransport, type HttpChatTransportInitOptions, type UIMessage, type UIMessageChunk } from "ai";
import { SidecarError } from "../errors.js";
import type { ConversationChange, Message, Persona } from "../personas.js";
import { sleep } from "../transport.js";
import { FollowedHistory } from "./followed_history.js";
import { Replay, answersIn, streamOf, toUIMessage } from "./messages.js";
import { Outbox } from "./outbox.js";
import { PageEdits } from "./page_edits.js";

export interface TransportOptions extends Pick<HttpChatTransportInitOptions<UIMessage>, "api" | "headers" | "body" | "credentials" | "fetch"> {
  /** Of a `UserClient`. */
  persona: Persona;
  /** The most messages that the page loads at first. Default: 100. */
  limit?: number;
  /** Delete the stored messages that `setMessages` removes after a question that stays. Otherwise they return. It needs `follow`. */
  deleteRemoved?: boolean;
  /** Receives the errors of stopping and following, and reports of the page's changes that were not stored. Default: `console.error`. */
  onError?: (error: unknown) => void;
}

/** What `useChat` returns. */
export interface FollowedChat<M> {
  id: string;
  setMessages: (update: (shown: M[]) => M[]) => void;
  resumeStream: () => Promise<void>;
}

type Chunks = ReadableStream<UIMessageChunk>;
type Sending<M extends UIMessage> = Parameters<ChatTransport<M>["sendMessages"]>[0];

/** The fields that we add to a request's body. */
interface Posting {
  trigger: string;
  message: UIMessage | undefined;
  replyId?: string;
  storeOnly?: boolean;
}

type Outcome = { chunks: Chunks } | { error: unknown; status: number };

/** A stream that a chat is reading. */
interface Reading {
  signal: AbortSignal | undefined;
  /** Its abort is no request to stop the reply: the user has left the chat, or a resumed stream replaces it. */
  isDetached: boolean;
  /** Settles when the stream has ended, and a stop has been stored. */
  done: Promise<unknown>;
}

/** How long a message waits for the stop before it. */
const STOP_PATIENCE_S = 10;

/** How long a message waits to learn whether an earlier reply's answers are stored. After that, they are sent anyway. */
const LOOKUP_PATIENCE_S = 3;
/** Well within the agent's limit on a user's requests in flight. */
const LOOKUPS_MAX = 8;

const isRefusal = (status: number) => status >= 400 && status < 500 && status !== 408;

async function waitForStop(earlier: Reading | undefined): Promise<void> {
  if (!earlier?.signal?.aborted) return;
  const waiting = new AbortController();
  await Promise.race([earlier.done, sleep(STOP_PATIENCE_S, waiting.signal)]);
  waiting.abort(null);
}

async function replyIdIn(chunks: Chunks): Promise<string | undefined> {
  const reader = chunks.getReader();
  const { value: first } = await reader.read();
  reader.cancel().catch(() => {});
  return first?.type === "start" ? first.messageId : undefined;
}

export class PilotfishChatTransport<M extends UIMessage = UIMessage> implements ChatTransport<M> {
  readonly resumeStreamIsReplay = true;
  readonly #persona: Persona;
  readonly #limit: number | undefined;
  readonly #mayDelete: boolean;
  readonly #onError: (error: unknown) => void;
  readonly #http: HttpChatTransportInitOptions<M>;
  readonly #outbox = new Outbox();
  /** By chat. */
  readonly #reading = new Map<string, Reading>();
  /** By followed chat. */
  readonly #edits = new Map<string, PageEdits>();
  /** Has an event, named like the chat, when such a stream ends. */
  readonly #ends = new EventTarget();

  constructor({ persona, limit, deleteRemoved = false, onError = console.error, ...http }: TransportOptions) {
    this.#persona = persona;
    this.#limit = limit;
    this.#mayDelete = deleteRemoved;
    this.#onError = onError;
    this.#http = http;
  }

  /** The request itself is never aborted, since its response names the reply to stop. It follows an earlier stop, so its prompt has the stopped reply. */
  async sendMessages(options: Sending<M>): Promise<Chunks> {
    const { chatId, messages, messageId, trigger } = options;
    const last = messages.at(-1);
    const isEdit = last?.role === "user" && last.id === messageId;
    if (isEdit || trigger === "regenerate-message") this.#edits.get(chatId)?.observeBranch(last, messageId);
    else this.#edits.get(chatId)?.observe();
    const earlier = this.#reading.get(chatId);
    const request = { ...options, messages: [...messages], abortSignal: undefined };
    const open = () => waitForStop(earlier).then(() => this.#send(request));
    return (await this.#read(chatId, open, options.abortSignal))!;
  }

  /** Bring the stored chat up to date with the page, and then send the message that the request is about. */
  async #send(request: Sending<M>): Promise<Chunks> {
    const { chatId, messages, messageId: replyId } = request;
    const message = messages.find(({ id }) => id === replyId) ?? messages.at(-1);
    const trigger = message && this.#outbox.isUnstoredQuestion(message) ? "submit-message" : request.trigger; // `regenerate()` also retries an edit
    const submitted = trigger === "submit-message" ? message : undefined;
    if (submitted) this.#outbox.mark(submitted, "pending");
    await this.#deleteRemoved(chatId);
    const others = messages.filter((other) => other !== submitted);
    for (const other of await this.#unsent(chatId, others)) await this.#deliver(request, other);
    const outcome = await this.#post(request, { trigger, message, replyId });
    if ("error" in outcome) {
      if (outcome.status === 409 && message?.role === "assistant") this.#ends.dispatchEvent(new Event(chatId)); // catch up with the device that was first
      throw outcome.error;
    }
    for (const other of this.#outbox.unsent(others)) this.#outbox.mark(other, "refused"); // the route works, and throws only on these
    return outcome.chunks;
  }

  async #deleteRemoved(chatId: string): Promise<void> {
    const removedIds = this.#edits.get(chatId)?.removedIds ?? new Set<string>();
    for (const id of [...removedIds].reverse()) {
      try {
        await this.#persona.deleteMessage(chatId, id);
      } catch (error) {
        if (!(error instanceof SidecarError && isRefusal(error.status))) throw error;
        if (error.status !== 404) this.#onError(error);
      }
      removedIds.delete(id);
    }
  }

  /** The messages to deliver first. The outputs of the server's own tools are stored already, and must cost the route no request. */
  async #unsent(chatId: string, messages: UIMessage[]): Promise<UIMessage[]> {
    const replies = this.#outbox.unsent(messages).filter(({ role }) => role === "assistant");
    const lookUp = async (copy: UIMessage) => {
      const reply = await this.#persona.message(chatId, copy.id, { timeout_s: LOOKUP_PATIENCE_S });
      const answers = reply ? answersIn(copy, await toUIMessage(this.#persona, reply)) : [];
      if (!answers.length) this.#outbox.mark(copy, "stored");
    };
    try {
      while (replies.length) await Promise.all(replies.splice(0, LOOKUPS_MAX).map(lookUp));
    } catch (error) {
      this.#onError(error);
    }
    return this.#outbox.unsent(messages);
  }

  /** Store an earlier message. An outage fails the whole turn, which keeps the order. A route that refuses it, or throws, must not block the chat. */
  async #deliver(request: Sending<M>, message: UIMessage): Promise<void> {
    const outcome = await this.#post(request, { trigger: "submit-message", message, storeOnly: true });
    if ("chunks" in outcome) await outcome.chunks.pipeTo(new WritableStream()); // a route of the application's own may ignore `storeOnly`
    else if (isRefusal(outcome.status) || outcome.status === 500) this.#onError(outcome.error);
    else throw outcome.error;
  }

  /** Make one request to the route, and record whether it accepted the message. */
  async #post(request: Sending<M>, posting: Posting): Promise<Outcome> {
    const submitted = posting.trigger === "submit-message" ? posting.message : undefined;
    let status = 503; // unless a response arrives
    const http = new DefaultChatTransport<M>({
      ...this.#http,
      prepareSendMessagesRequest: ({ id, body }) => ({ body: { ...body, id, ...posting } }),
      fetch: async (url, init) => {
        const response = await (this.#http.fetch ?? fetch)(url, init);
        status = response.status;
        return response;
      },
    });
    try {
      const chunks = await http.sendMessages(request);
      if (submitted) this.#outbox.mark(submitted, "stored");
      return { chunks };
    } catch (error) {
      if (submitted && isRefusal(status)) this.#outbox.mark(submitted, "refused");
      return { error, status };
    }
  }

  reconnectToStream({ chatId, abortSignal }: { chatId: string; abortSignal?: AbortSignal }): Promise<Chunks | null> {
    const earlier = this.#reading.get(chatId);
    if (earlier?.signal?.aborted) earlier.isDetached = true;
    const open = async () => {
      const [last] = await this.#persona.history(chatId, { limit: 1 });
      return last?.status === "streaming" ? streamOf(this.#replay(chatId, last, abortSignal)) : null;
    };
    return this.#read(chatId, open, abortSignal);
  }

  /** Load the chat, and keep it up to date with other devices. Returns the function that ends this, as `useEffect` expects. */
  follow(chat: FollowedChat<M>): () => void {
    const ending = new AbortController();
    const edits = new PageEdits((update) => chat.setMessages((shown) => update(shown) as M[]), this.#outbox, this.#onError, this.#mayDelete);
    this.#edits.set(chat.id, edits);
    this.#follow(chat, edits, ending.signal).catch((error) => ending.signal.aborted || this.#onError(error));
    return () => {
      ending.abort();
      if (this.#edits.get(chat.id) === edits) this.#edits.delete(chat.id);
      const reading = this.#reading.get(chat.id);
      if (reading) reading.isDetached = true; // `useChat` aborts its stream when the user leaves the chat, and the reply must go on
      this.#reading.delete(chat.id);
    };
  }

  /** When the page's own stream ends, the watch may lag behind it. So the watch starts again, after a request that catches up. */
  async #follow(chat: FollowedChat<M>, edits: PageEdits, ending: AbortSignal): Promise<void> {
    const history = new FollowedHistory(this.#persona, this.#outbox, this.#onError);
    let round = new AbortController();
    let resumed: Message | undefined;
    const show = async (change: ConversationChange) => {
      await history.apply(change);
      if (round.signal.aborted || this.#reading.has(chat.id)) return;
      edits.show((shown) => history.merge(shown));
      if (history.last?.status !== "streaming" || history.last === resumed) return; // a lease that runs out is no change
      resumed = history.last;
      chat.resumeStream().catch(this.#onError);
    };
    ending.addEventListener("abort", () => round.abort());
    this.#ends.addEventListener(chat.id, () => round.abort(), { signal: ending });
    for (; !ending.aborted; round = new AbortController()) {
      const { signal } = round;
      const options = () => ({ after: history.cursor, limit: this.#limit, signal });
      try {
        if (history.cursor) await this.#persona.changes(chat.id, options()).then(show, (error) => signal.aborted || this.#onError(error));
        for await (const change of this.#persona.watch(chat.id, options())) await show(change);
      } catch (error) {
        if (!signal.aborted) throw error;
      }
      if (!signal.aborted) return; // the client has been closed
    }
  }

  /** A request that fails leaves the page as it is, so that the user can send the message again. */
  async #read(chatId: string, open: () => Promise<Chunks | null>, abortSignal: AbortSignal | undefined): Promise<Chunks | null> {
    let settle = () => {};
    const reading = { signal: abortSignal, isDetached: false, done: new Promise<void>((resolve) => (settle = resolve)) };
    const release = () => {
      settle();
      return this.#reading.get(chatId) === reading && this.#reading.delete(chatId);
    };
    const end = () => release() && this.#ends.dispatchEvent(new Event(chatId));
    this.#reading.set(chatId, reading);
    const chunks = await open().catch((error: unknown) => {
      release();
      throw error;
    });
    if (!chunks) {
      end();
      return null;
    }
    const { readable, writable } = new TransformStream<UIMessageChunk, UIMessageChunk>();
    const relay = async () => {
      const [opening, all] = chunks.tee();
      const piped = all.pipeTo(writable, { signal: abortSignal }).catch(() => {}); // the chat reports a broken stream
      const replyId = await replyIdIn(opening);
      await piped;
      this.#edits.get(chatId)?.observe(); // the page now has the reply, and may remove it at once
      if (abortSignal?.aborted && !reading.isDetached && replyId) await this.#persona.stopMessage(chatId, replyId);
    };
    void relay().catch(this.#onError).finally(end);
    return readable;
  }

  async *#replay(chatId: string, reply: Message, signal: AbortSignal | undefined): AsyncGenerator<UIMessageChunk> {
    const replay = new Replay();
    yield { type: "start", messageId: reply.id };
    for await (const { messages, deleted, reset } of this.#persona.watch(chatId, { limit: 1, tokens: true, signal })) {
      const grown = messages.find(({ id }) => id === reply.id);
      if (!grown && !reset && !deleted.includes(reply.id)) continue;
      if (!grown || grown.selected !== reply.selected) return;
      yield* replay.advance(grown);
      if (grown.status !== "streaming") return;
    }
  }
}
