/** Streams a model's reply into a message. */

import { isTransient } from "./classify.js";
import { Conflict, NotFound, TooLarge } from "./errors.js";
import { type Part, type Piece, codePoints, joined, lengthOf } from "./parts.js";
import type { ReplyReports } from "./reply_reports.js";
import type { Body, Result, Schemas } from "./schemas.js";
import { sleep } from "./transport.js";

/** The agent interrupts a reply after 10 seconds without a request. */
const HEARTBEAT_S = 2;
/** A reply that is watched offers no hold for this long, since an offer needs a request of its own. */
const WATCHED_S = 10;
/** While nobody watches, the agent may hold a request this long. It responds when it wants the tokens that were written meanwhile. */
const HOLD_S = 5;
const RETRY_S = 0.2;
const IDLE_TIMEOUT_S = 600;
/** How long the end of a reply is retried in an outage. The writer may have the only copy of its text. */
const END_PATIENCE_S = 60;
/** The agent's limit for the text in one request. */
const PIECE_LENGTH_MAX = 65_536;
export const BYTES_PER_TOKEN = 4;
const HALF_A_PAIR = /[\ud800-\udbff]$/;
const NOTHING = { units: 0, offset: 0, pieces: 0, partsOffset: 0 };

type ReplyTokens = Body<"/v1/personas/{name}/stream", "post">;
type LastFields = Pick<ReplyTokens, "end" | "payload" | "metadata">;
type Outcome = { payload?: object; metadata?: Record<string, unknown> };
export type ReplyStatus = Result<"/v1/personas/{name}/stream", "post">["status"] | "deleted";
type Acknowledgement = { status: ReplyStatus; watched?: boolean };
export type StartedReply = { id: string; alternative?: string; run?: number; content?: string; parts?: Piece[]; metadata?: Outcome["metadata"] };

export interface WriterOptions {
  /** The reply is interrupted when nothing has been written for this long. The default is 600. */
  idle_timeout_s?: number;
}

interface Requests {
  post(tokens: ReplyTokens, wait_s?: number): Promise<Acknowledgement>;
  /** Settles when the reply has ended. */
  waitForEnd(signal: AbortSignal): Promise<void>;
  /** The caller's. It interrupts the reply instead of cancelling requests, since only the writer may have the latest text. */
  signal?: AbortSignal | undefined;
  /** For a reply to a user. */
  reports?: ReplyReports | undefined;
}

const now = () => performance.now() / 1000;

/** Sends in the background. It holds its writer weakly, to notice when the application has dropped that. */
class Sender {
  status: ReplyStatus = "streaming";
  text: string;
  readonly pieces: Piece[];
  readonly ended = new AbortController();
  /** Stops waiting for a response that the agent holds. */
  leaveHold = () => {};
  #acknowledged: typeof NOTHING;
  #writtenAt = now();
  #hasNews = new AbortController();
  /** Until then, tokens are sent as they come. */
  #offerHoldAt = 0;
  #isEnding = false;
  #isClosed = false;
  #isListening = false;
  #error: Error | undefined;
  readonly #run: number | undefined;
  readonly #sending: Promise<void>;

  constructor(
    { content = "", parts = [], run }: StartedReply,
    private readonly requests: Requests,
    private readonly writer: WeakRef<object>,
    private readonly idle_timeout_s: number,
  ) {
    this.text = content;
    this.pieces = parts;
    this.#run = run;
    this.#acknowledged = { units: content.length, offset: codePoints(content), pieces: parts.length, partsOffset: lengthOf(parts) };
    this.#sending = this.#sendUntilEnded();
    requests.signal?.addEventListener("abort", () => this.#stopWaiting(), { signal: this.ended.signal });
  }

  get #isAborted(): boolean {
    return this.requests.signal?.aborted ?? false;
  }

  #stopWaiting(): void {
    this.#hasNews.abort(null);
    this.leaveHold();
  }

  beginWrite(): void {
    if (this.#error) throw this.#error;
    this.#writtenAt = now();
    this.#hasNews.abort(null);
  }

  /** Ask for the status as soon as the reply ends, instead of at the next heartbeat. */
  listenForEnd(): void {
    if (this.#isListening) return;
    this.#isListening = true;
    const wake = () => this.#hasNews.abort(null);
    this.requests.waitForEnd(this.ended.signal).then(wake, wake);
  }

  async end(end: LastFields["end"], { payload, metadata }: Outcome): Promise<ReplyStatus> {
    const fields = { end: this.status === "streaming" && !this.#isAborted ? end : "interrupted", payload, metadata } as LastFields;
    this.#isEnding = true;
    this.#stopWaiting();
    await this.#sending;
    try {
      if (this.#error instanceof TooLarge) throw this.#error; // the agent has ended the reply, without the rest of the text
      if (!this.#isClosed) await this.#close(fields);
      if (end === "complete" && this.status === "interrupted") this.requests.signal?.throwIfAborted();
      return this.status;
    } finally {
      this.ended.abort();
    }
  }

  async #close(fields: LastFields): Promise<void> {
    await this.#sendPatiently(fields);
    this.#isClosed = true;
    if (this.status === "deleted") await this.requests.reports?.reportUsage(fields.metadata ?? undefined);
  }

  async #sendPatiently(fields: LastFields): Promise<void> {
    const deadline = now() + END_PATIENCE_S;
    for (;;) {
      try {
        return await this.#send(fields);
      } catch (error) {
        if (!isTransient(error) || now() >= deadline) throw error;
        this.requests.signal?.throwIfAborted();
        await sleep(RETRY_S);
      }
    }
  }

  /** One request is in flight at a time, and carries all that was written meanwhile. */
  async #sendUntilEnded(): Promise<void> {
    while (this.status === "streaming" && !this.#error) {
      await sleep(Math.min(HEARTBEAT_S, this.idle_timeout_s), this.#hasNews.signal);
      if (this.#isEnding) return;
      this.#hasNews = new AbortController();
      const isAborted = this.#isAborted;
      const isAbandoned = isAborted || !this.writer.deref() || now() >= this.#writtenAt + this.idle_timeout_s;
      try {
        await this.#send(isAbandoned ? { end: "interrupted" } : {});
      } catch (error) {
        if (isTransient(error)) await sleep(RETRY_S);
        else this.#error = error as Error;
        this.#hasNews.abort(null);
      }
      if (isAborted) this.#error ??= this.requests.signal?.reason as Error;
    }
    this.ended.abort();
  }

  /** Send what the agent lacks. `fields` go with the last request. */
  async #send(fields: LastFields): Promise<void> {
    while (this.status !== "complete" && this.status !== "deleted") {
      const { units, offset, pieces, partsOffset } = this.#acknowledged;
      const text = this.text.slice(units, units + PIECE_LENGTH_MAX).replace(HALF_A_PAIR, "");
      const batch = this.#batchFrom(pieces);
      const hasEverything = units + PIECE_LENGTH_MAX >= this.text.length && pieces + batch.length === this.pieces.length;
      const isLast = hasEverything && !(batch.length && fields.end); // a part and a payload may not fit one request
      const parts = this.pieces.length ? { parts: joined([], batch), parts_offset: partsOffset } : {};
      const tokens = { ...(isLast ? fields : {}), ...parts, run: this.#run, offset, text };
      const mayHold = isLast && !fields.end && !this.#isEnding && !this.#isAborted && now() >= this.#offerHoldAt;
      try {
        const response = await (mayHold ? this.#postAndWait(tokens) : this.requests.post(tokens));
        if (!response) return;
        this.status = response.status;
        this.#acknowledged = {
          units: units + text.length,
          offset: offset + codePoints(text),
          pieces: pieces + batch.length,
          partsOffset: partsOffset + lengthOf(batch),
        };
        if (isLast) return;
      } catch (error) {
        if (error instanceof NotFound) return void (this.status = "deleted");
        if (!(error instanceof Conflict) || !(offset || partsOffset)) throw error;
        this.#acknowledged = NOTHING; // a new owner has only the last checkpoint
      }
    }
  }

  /** Send tokens, and let the agent hold the response while it has no use for more. There is none after `leaveHold`. */
  async #postAndWait(tokens: ReplyTokens): Promise<Acknowledgement | undefined> {
    const response = await new Promise<Acknowledgement | undefined>((resolve, reject) => {
      this.leaveHold = () => resolve(undefined);
      this.requests.post(tokens, Math.min(HOLD_S, this.idle_timeout_s)).then(resolve, reject);
    });
    if (!response) return undefined;
    if (response.watched === false) this.#hasNews.abort(null);
    else this.#offerHoldAt = now() + WATCHED_S;
    return response;
  }

  /** As many pieces as fit one request. */
  #batchFrom(start: number): Piece[] {
    const batch: Piece[] = [];
    let size = 0;
    for (const piece of this.pieces.slice(start)) {
      size += JSON.stringify(piece).length;
      if (batch.length && size > PIECE_LENGTH_MAX) break;
      batch.push(piece);
    }
    return batch;
  }
}

/** A message that is written piece by piece. End it with `finish` or `interrupt`. One that is garbage-collected is interrupted. */
export class ReplyWriter {
  readonly id: string;
  /** The ID of the version that is written. */
  readonly alternative: string;
  /** What the model has reported, which the reply's end adds to its metadata. */
  reported?: { usage: unknown; model?: unknown };
  /** The reply's end records this prompt's sources, and an estimate of its usage unless the metadata has that. */
  prompt: Schemas["Prompt"] | null | undefined;
  /** Replaces the prompt's size in that estimate: for a prompt of your own, or for several calls to the model. */
  inputTokens: number | undefined;
  /** The metadata that stays beside those records, unless the end brings its own. */
  metadata: Outcome["metadata"];
  readonly #sender: Sender;
  readonly #reports: ReplyReports | undefined;
  /** A continued reply has this much already, and has been charged for it. */
  readonly #earlierBytes: number;
  #isReasoning = false;
  /** The first half of a surrogate pair in the reasoning, which waits for the second. */
  #halfPair = "";

  constructor(started: StartedReply, requests: Requests, { idle_timeout_s = IDLE_TIMEOUT_S }: WriterOptions) {
    this.id = started.id;
    this.alternative = started.alternative ?? started.id;
    this.metadata = started.metadata;
    this.#reports = requests.reports;
    this.#sender = new Sender(started, requests, new WeakRef(this), idle_timeout_s);
    this.#earlierBytes = this.#writtenBytes();
  }

  get status(): ReplyStatus {
    return this.#sender.status;
  }

  get text(): string {
    return this.#sender.text;
  }

  get parts(): Part[] {
    return joined([], this.#sender.pieces);
  }

  /** Aborts when the reply ends, such as by a stop. Pass it to the model and its tools. */
  get signal(): AbortSignal {
    this.#sender.listenForEnd();
    return this.#sender.ended.signal;
  }

  /** Add text, which is sent in the background. Returns false once the reply has ended, such as after a participant stopped it. */
  write(text: string): boolean {
    this.#sender.beginWrite();
    if (this.status !== "streaming") return false;
    this.#sender.text += text;
    if (text) this.#isReasoning = false;
    return true;
  }

  /** Like `write`, for the model's reasoning. Consecutive calls make one part of the type `reasoning`. */
  writeReasoning(delta: string): boolean {
    this.#sender.beginWrite();
    if (this.status !== "streaming") return false;
    const pending = this.#halfPair + delta;
    const text = pending.replace(HALF_A_PAIR, "");
    this.#halfPair = pending.slice(text.length);
    if (!text) return true;
    this.#sender.pieces.push(this.#isReasoning ? { text } : { type: "reasoning", text, at: codePoints(this.text) });
    this.#isReasoning = true;
    return true;
  }

  /**
   * Add a tool call, its result, or any other JSON object with a `type`.
   * Returns false like `write`. The part is stored even after a stop, since a tool that was running has had its effect.
   */
  writePart<Given extends { type: string }>(part: Given): boolean {
    const copy = JSON.parse(JSON.stringify(part)) as Part;
    if (typeof copy.type !== "string" || ("text" in copy && typeof copy.text !== "string")) {
      throw new TypeError("a part needs a string as its `type`, and as its `text` if it has one");
    }
    this.#sender.beginWrite();
    this.#sender.pieces.push({ ...copy, at: codePoints(this.text) });
    this.#sender.leaveHold(); // a tool's effect must be known even if this process dies
    this.#isReasoning = copy.type === "reasoning";
    return this.status === "streaming";
  }

  /** Complete the message durably. A stopped reply stays stopped, and also gets the payload and metadata. */
  finish(outcome: Outcome = {}): Promise<ReplyStatus> {
    return this.#sender.end("complete", this.#withRecord(outcome));
  }

  /**
   * End the message with what it has so far, such as when the model has failed. An empty regeneration is removed.
   * Pass the model's `error`: if the provider has refused the content, later prompts leave out the user's message.
   */
  async interrupt({ error, ...outcome }: Outcome & { error?: unknown } = {}): Promise<ReplyStatus> {
    const status = await this.#sender.end("interrupted", this.#withRecord(outcome));
    await this.#reports?.reportError(error);
    return status;
  }

  #writtenBytes(): number {
    const texts = this.parts.map((part) => part.text ?? JSON.stringify(part.input) ?? "");
    return new TextEncoder().encode(this.text + texts.join("")).length;
  }

  #withRecord(outcome: Outcome): Outcome {
    const { prompt, reported } = this;
    const length = this.#writtenBytes() - this.#earlierBytes;
    const inputTokens = this.inputTokens ?? (length ? prompt?.tokens : undefined);
    if (!prompt && !reported && inputTokens === undefined) return outcome;
    const metadata: Record<string, unknown> = { ...(outcome.metadata ?? this.metadata), ...reported };
    if (inputTokens !== undefined) {
      metadata.usage ??= { prompt_tokens: inputTokens, completion_tokens: Math.floor(length / BYTES_PER_TOKEN), estimated: true };
    }
    if (prompt && Object.keys(prompt.told).length) metadata.told = prompt.told;
    return { ...outcome, metadata };
  }
}
