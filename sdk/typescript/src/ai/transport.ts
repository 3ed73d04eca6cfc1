/** Connects the AI SDK's `useChat` to a persona's conversations. A chat's ID is the conversation's name. */

import { type ChatTransport, DefaultChatTransport, type HttpChatTransportInitOptions, type UIMessage, type UIMessageChunk } from "ai";
import type { ConversationChange, Message, Persona } from "../personas.js";
import { sleep } from "../transport.js";
import { FollowedHistory } from "./followed_history.js";
import { Replay, streamOf } from "./messages.js";
import { Outbox } from "./outbox.js";

export interface TransportOptions extends Pick<HttpChatTransportInitOptions<UIMessage>, "api" | "headers" | "body" | "credentials" | "fetch"> {
  /** Of a `UserClient`. */
  persona: Persona;
  /** The most messages that the page loads at first. Default: 100. */
  limit?: number;
  /** Receives the errors of stopping and following. Default: `console.error`. */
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

/** Whether the same request could succeed later. */
const isTemporary = (status: number) => status >= 500 || [401, 408, 409, 429].includes(status);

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
  readonly #onError: (error: unknown) => void;
  readonly #http: HttpChatTransportInitOptions<M>;
  readonly #outbox = new Outbox();
  /** By chat. */
  readonly #reading = new Map<string, Reading>();
  /** Has an event, named like the chat, when such a stream ends. */
  readonly #ends = new EventTarget();

  constructor({ persona, limit, onError = console.error, ...http }: TransportOptions) {
    this.#persona = persona;
    this.#limit = limit;
    this.#onError = onError;
    this.#http = http;
  }

  /** The request itself is never aborted, since its response names the reply to stop. It follows an earlier stop, so its prompt has the stopped reply. */
  async sendMessages(options: Sending<M>): Promise<Chunks> {
    const earlier = this.#reading.get(options.chatId);
    const request = { ...options, messages: [...options.messages], abortSignal: undefined };
    const open = () => waitForStop(earlier).then(() => this.#post(request));
    return (await this.#read(options.chatId, open, options.abortSignal))!;
  }

  /** Send the message that the request is about, and whatever the backend lacks of the others. */
  async #post(request: Sending<M>): Promise<Chunks> {
    const { messages, messageId: replyId } = request;
    const message = messages.find(({ id }) => id === replyId) ?? messages.at(-1);
    const others = messages.filter((other) => other !== message);
    const trigger = message && this.#outbox.hasFailed(message) ? "submit-message" : request.trigger; // `regenerate()` also retries an edit
    const question = message?.role === "user" && trigger === "submit-message" ? message : undefined;
    const unsent = this.#outbox.unsent(others);
    let status = 503; // unless a response arrives
    const http = new DefaultChatTransport<M>({
      ...this.#http,
      prepareSendMessagesRequest: ({ id, body }) => ({ body: { ...body, id, trigger, message, replyId, unsent: unsent.length ? unsent : undefined } }),
      fetch: async (url, init) => {
        const response = await (this.#http.fetch ?? fetch)(url, init);
        status = response.status;
        return response;
      },
    });
    try {
      return await http.sendMessages(request);
    } finally {
      if (status < 300) this.#outbox.settle(others);
      else if (!isTemporary(status)) this.#outbox.suspect(others);
      if (question && isTemporary(status)) this.#outbox.fail(question);
      else if (question) this.#outbox.settle([question]);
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
    this.#follow(chat, ending.signal).catch((error) => ending.signal.aborted || this.#onError(error));
    return () => {
      ending.abort();
      const reading = this.#reading.get(chat.id);
      if (reading) reading.isDetached = true; // `useChat` aborts its stream when the user leaves the chat, and the reply must go on
      this.#reading.delete(chat.id);
    };
  }

  /** When the page's own stream ends, the watch may lag behind it. So the watch starts again, after a request that catches up. */
  async #follow(chat: FollowedChat<M>, ending: AbortSignal): Promise<void> {
    const history = new FollowedHistory(this.#persona, this.#outbox);
    let round = new AbortController();
    let resumed: Message | undefined;
    const show = async (change: ConversationChange) => {
      await history.apply(change);
      if (round.signal.aborted || this.#reading.has(chat.id)) return;
      chat.setMessages((shown) => history.merge(shown) as M[]);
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
