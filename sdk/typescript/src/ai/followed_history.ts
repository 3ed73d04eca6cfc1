/** A page's copy of a conversation, which the changes of a watch keep up to date. */

import type { UIMessage } from "ai";
import type { ConversationChange, Message, Persona } from "../personas.js";
import { answersIn, textOf, toUIMessage } from "./messages.js";
import type { Outbox } from "./outbox.js";

interface Known {
  stored: Message;
  converted: UIMessage;
}

export class FollowedHistory {
  cursor: string | undefined;
  /** The messages since the watch's start, in their order. */
  #latest: Known[] = [];
  /** The edited messages before those, which the page may have loaded itself. */
  readonly #editedOlder = new Map<string, UIMessage>();
  #hasOlder = false;
  /** Tells the messages that have left the history from those that only the page has, such as its initial ones. */
  readonly #storedIds = new Set<string>();
  readonly #deletedIds = new Set<string>();

  constructor(
    private readonly persona: Persona,
    private readonly outbox: Outbox,
    private readonly onError: (error: unknown) => void,
  ) {}

  get last(): Message | undefined {
    return this.#latest.at(-1)?.stored;
  }

  async apply({ reset, more, messages, deleted, cursor }: ConversationChange): Promise<void> {
    const changed = await Promise.all(messages.map(async (stored) => ({ stored, converted: await toUIMessage(this.persona, stored) })));
    for (const { converted } of changed) this.outbox.mark(converted, "stored");
    if (reset) [this.#latest, this.#hasOlder] = [[], more];
    const start = this.#hasOlder ? (this.#latest[0]?.stored.position ?? "") : "";
    const latest = new Map(this.#latest.map((known) => [known.stored.id, known]));
    for (const known of changed) {
      const { id, position } = known.stored;
      this.#storedIds.add(id);
      this.#deletedIds.delete(id);
      this.#editedOlder.delete(id);
      if (position >= start) latest.set(id, known);
      else this.#editedOlder.set(id, known.converted);
    }
    for (const id of deleted) {
      latest.delete(id);
      this.#deletedIds.add(id);
    }
    this.#latest = [...latest.values()].sort((one, other) => (one.stored.position < other.stored.position ? -1 : 1));
    this.cursor = cursor;
  }

  /** What a page should show instead of `shown`. It keeps its older pages, and the messages, approvals and outputs that it has not sent yet. */
  merge(shown: UIMessage[]): UIMessage[] {
    this.#reportUnstored(shown);
    const copies = new Map(shown.map((message) => [message.id, message]));
    const latest = this.#latest.map(({ converted }) => {
      const copy = copies.get(converted.id);
      return copy && answersIn(copy, converted).length ? copy : converted;
    });
    const older = this.#before(shown.filter(({ id }) => !this.#deletedIds.has(id)));
    return this.outbox.keepFailed(shown, [...older.filter((message) => !this.outbox.isPendingQuestion(message)), ...latest]);
  }

  /** A message that the page has put among the stored ones is in no prompt, and is about to disappear. */
  #reportUnstored(shown: UIMessage[]): void {
    const start = shown.findIndex(({ id }) => id === this.#latest[0]?.stored.id);
    if (start < 0) return;
    for (const message of shown.slice(start)) {
      const isKnown = this.#storedIds.has(message.id) || this.#deletedIds.has(message.id) || this.outbox.wasSent(message);
      if (!isKnown && textOf(message)) this.onError(new Error(`message ${message.id} is only in this page: store it with the persona's addMessage`));
    }
  }

  #before(shown: UIMessage[]): UIMessage[] {
    const latestIds = new Set(this.#latest.map(({ stored }) => stored.id));
    const start = shown.findIndex(({ id }) => latestIds.has(id));
    const earlier = start < 0 ? shown : shown.slice(0, start);
    if (!this.#hasOlder) return earlier.filter(({ id }) => !this.#storedIds.has(id));
    const hasGap = latestIds.size > 0 && shown[start]?.id !== this.#latest[0]?.stored.id;
    if (hasGap) return [];
    for (const { id } of earlier) this.#storedIds.add(id);
    return earlier.map((message) => this.#editedOlder.get(message.id) ?? message);
  }
}
