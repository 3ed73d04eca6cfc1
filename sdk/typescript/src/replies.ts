/** Shows a reply's tokens to those who watch the conversation. */

import { joined, lengthOf } from "./parts.js";
import type { ConversationChange, Message } from "./personas.js";
import type { Result } from "./schemas.js";

export type ReplyText = Result<"/v1/personas/{name}/stream", "get">;

interface Followed {
  message: Message;
  ending: AbortController;
}

type Step = { change: IteratorResult<ConversationChange, void> } | { grown: Message | undefined; id: string; pieces: Pieces };
type Pieces = AsyncGenerator<Message, void>;

function isSameVersion(one: Message, other: Message): boolean {
  return one.time === other.time && one.run === other.run && (one.selected ?? one.id) === (other.selected ?? other.id);
}

/** The message, with the text and parts of another copy where that has come further. Otherwise the same object. */
function caughtUp(message: Message, other: Message): Message {
  if (other.content.length > message.content.length) message = { ...message, content: other.content };
  if (other.parts !== message.parts && lengthOf(other.parts) > lengthOf(message.parts)) message = { ...message, parts: other.parts };
  return message;
}

/** Adds a change to a watch for each piece of a streaming message. `follow` yields the pages of one from its content on. */
export class TokenMerger {
  readonly #followed = new Map<string, Followed & { pieces: Pieces }>();
  readonly #steps: (Step | { error: unknown })[] = [];
  #wake = () => {};

  constructor(private readonly follow: (message: Message, signal: AbortSignal) => AsyncIterable<ReplyText>) {}

  async *merge(changes: AsyncGenerator<ConversationChange, void>): AsyncGenerator<ConversationChange, void> {
    let last: ConversationChange | undefined;
    const readChange = () => this.#enqueue(changes.next().then((change) => ({ change })));
    readChange();
    try {
      for (;;) {
        if (!this.#steps.length) await new Promise<void>((resolve) => (this.#wake = resolve));
        const step = this.#steps.shift()!;
        if ("error" in step) throw step.error;
        if ("change" in step) {
          if (step.change.done) return;
          last = step.change.value;
          yield this.#onChange(last);
          readChange();
        } else {
          const grown = this.#onTokens(step.id, step.pieces, step.grown);
          if (grown && last) yield { ...last, reset: false, more: false, messages: [grown], deleted: [], metadata: undefined };
        }
      }
    } finally {
      for (const id of this.#followed.keys()) this.#unfollow(id);
    }
  }

  #enqueue(step: Promise<Step>): void {
    void step
      .catch((error: unknown) => ({ error }))
      .then((settled) => {
        this.#steps.push(settled);
        this.#wake();
      });
  }

  /** The watch brings the end of a reply, except when its lease ran out, which changes nothing in storage. */
  async *#pieces(message: Message, signal: AbortSignal): Pieces {
    try {
      for await (const { text, parts, status } of this.follow(message, signal)) {
        message = { ...message, content: message.content + text, status: status === "interrupted" ? status : "streaming" };
        if (parts?.length) message.parts = joined(message.parts, parts);
        yield message;
      }
    } catch {
      // The watch also brings deletions, and checkpoints.
    }
  }

  #readTokens(id: string, pieces: Pieces): void {
    this.#enqueue(pieces.next().then(({ value }) => ({ id, pieces, grown: value ?? undefined })));
  }

  #onChange(change: ConversationChange): ConversationChange {
    const listed = new Set(change.messages.map((message) => message.id));
    const gone = change.reset ? [...this.#followed.keys()].filter((id) => !listed.has(id)) : change.deleted;
    for (const id of gone) this.#unfollow(id);
    return { ...change, messages: change.messages.map((message) => this.#onStored(message)) };
  }

  #onStored(message: Message): Message {
    const followed = this.#followed.get(message.id);
    if (followed && message.status === "streaming" && isSameVersion(followed.message, message)) {
      return (followed.message = caughtUp(message, followed.message));
    }
    this.#unfollow(message.id);
    if (message.status === "streaming") {
      const ending = new AbortController();
      const pieces = this.#pieces(message, ending.signal);
      this.#followed.set(message.id, { message, ending, pieces });
      this.#readTokens(message.id, pieces);
    }
    return message;
  }

  #onTokens(id: string, pieces: Pieces, grown: Message | undefined): Message | undefined {
    const followed = this.#followed.get(id);
    if (followed?.pieces !== pieces) return undefined;
    if (!grown) return void this.#unfollow(id);
    this.#readTokens(id, pieces);
    const message = caughtUp(followed.message, grown);
    if (grown.status === "streaming" && message === followed.message) return undefined;
    return (followed.message = { ...message, status: grown.status });
  }

  #unfollow(id: string): void {
    this.#followed.get(id)?.ending.abort();
    this.#followed.delete(id);
  }
}
