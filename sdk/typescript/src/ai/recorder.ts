/** Writes the AI SDK's chunks into a live reply. `messages.ts` reads them back. */

import type { UIMessage, UIMessageChunk } from "ai";
import { BYTES_PER_TOKEN, type ReplyWriter } from "../reply_writer.js";
import { type Prose, proseOf, textOf } from "./messages.js";

const UNSTORED = new Set(["error", "abort", "tool-input-delta"]);
/** These are stored only once output follows, so that a regeneration which fails at once leaves the former version selected. */
const FRAMING = new Set(["start", "start-step", "text-start", "finish-step", "finish", "message-metadata"]);
/** These must follow every earlier update: they may carry metadata, or remove the parts that it refers to. */
const BARRIERS = new Set(["start", "finish", "reset-step"]);
const PROGRESS_INTERVAL_MS = 1000;
/** How many characters of a reply's parts may be updates that later ones replace. Beyond that, other devices get only the last. */
const PROGRESS_LENGTH_MAX = 256 * 1024;

/** The names of an object's fields, at any depth. Metadata overwrites all that earlier metadata of the same shape has set. */
function shapeOf(value: unknown): unknown {
  const isObject = typeof value === "object" && value !== null && !Array.isArray(value);
  if (!isObject) return value === undefined;
  return Object.entries(value).map(([name, member]) => [name, shapeOf(member)]);
}

/** Names what a chunk sets, if a later chunk can replace that. */
function slotOf(chunk: UIMessageChunk): string | undefined {
  if (chunk.type === "message-metadata") return JSON.stringify([chunk.type, shapeOf(chunk.messageMetadata)]);
  if (chunk.type.startsWith("tool-output-") && "toolCallId" in chunk) return JSON.stringify(["tool", chunk.toolCallId]);
  const isNamedData = chunk.type.startsWith("data-") && "id" in chunk && chunk.id != null;
  return isNamedData ? JSON.stringify([chunk.type, chunk.id]) : undefined;
}

export class Recorder {
  /** The chat. Its text stands in for a prompt that the application builds itself, when the usage must be estimated. */
  messages: UIMessage[] = [];
  /** Why the reply has failed. */
  error: unknown;
  #steps = 0;
  #hasFailed = false;
  #hasOutput = false;
  readonly #waiting: UIMessageChunk[] = [];
  readonly #currentIds: Partial<Record<Prose, string>> = {};
  /** The latest unwritten update of each slot, oldest first. As JSON, since its sender may go on changing the object. */
  readonly #updates = new Map<string, string>();
  /** The slots of the data parts that have their place in the message. */
  readonly #placed = new Set<string>();
  #progressLength = 0;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(private readonly writer: ReplyWriter) {}

  add(chunk: UIMessageChunk): void {
    this.#hasFailed ||= chunk.type === "error" || chunk.type === "abort";
    if (chunk.type === "start-step") this.#steps++;
    if ("messageMetadata" in chunk) this.#noteUsage(chunk.messageMetadata);
    if (UNSTORED.has(chunk.type) || ("transient" in chunk && chunk.transient)) return;
    this.#waiting.push(chunk);
    this.#hasOutput ||= !FRAMING.has(chunk.type);
    if (this.#hasOutput) for (const waiting of this.#waiting.splice(0)) this.#take(waiting);
  }

  async end(): Promise<void> {
    if (!this.#hasFailed) for (const waiting of this.#waiting.filter((chunk) => "messageMetadata" in chunk)) this.#take(waiting);
    this.#writeUpdates();
    if (this.#hasOutput && this.#steps) this.writer.inputTokens = this.#steps * this.#promptTokens();
    await (this.#hasFailed ? this.writer.interrupt({ error: this.error }) : this.writer.finish());
  }

  /** Each step sends the whole prompt again. */
  #promptTokens(): number {
    if (this.writer.prompt) return this.writer.prompt.tokens;
    const text = this.messages.map(textOf).join("");
    return Math.floor(new TextEncoder().encode(text).length / BYTES_PER_TOKEN);
  }

  #noteUsage(metadata: unknown): void {
    const { usage, model } = (metadata ?? {}) as Record<string, unknown>;
    if (usage) this.writer.reported = { usage, model };
  }

  #take(chunk: UIMessageChunk): void {
    if (BARRIERS.has(chunk.type)) this.#writeUpdates();
    else if (chunk.type === "text-start") this.#showProgress(); // so that a stop during the text keeps the progress before it
    if ((chunk.type as string) === "reset-step") this.#placed.clear();
    const slot = slotOf(chunk);
    if (slot === undefined) return this.#write(chunk);
    this.#updates.delete(slot);
    const isUpdate = this.#placed.has(slot) || chunk.type === "message-metadata" || ("preliminary" in chunk && chunk.preliminary);
    if (isUpdate) {
      this.#updates.set(slot, JSON.stringify(chunk));
      this.#timer ??= setTimeout(() => this.#showProgress(), PROGRESS_INTERVAL_MS);
      return;
    }
    if (chunk.type.startsWith("data-")) this.#placed.add(slot);
    this.#write(chunk);
  }

  #showProgress(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    const length = [...this.#updates.values()].join("").length;
    if (this.#progressLength + length > PROGRESS_LENGTH_MAX) return;
    this.#progressLength += length;
    this.#writeUpdates();
  }

  #writeUpdates(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    try {
      for (const update of this.#updates.values()) this.#write(JSON.parse(update) as UIMessageChunk);
      this.#updates.clear();
    } catch {
      // The writer has failed. It reports that again at its next write, or at its end.
    }
  }

  #write(chunk: UIMessageChunk): void {
    const kind = proseOf(chunk.type);
    if (kind && "delta" in chunk) {
      if (chunk.id !== this.#currentIds[kind] || chunk.providerMetadata) this.writer.writePart({ ...chunk, delta: "" });
      if (kind === "text") this.writer.write(chunk.delta);
      else this.writer.writeReasoning(chunk.delta);
    } else {
      this.writer.writePart(chunk);
    }
    if (kind && "id" in chunk) this.#currentIds[kind] = chunk.id;
  }
}
