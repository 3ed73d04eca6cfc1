/**
 * Finds what an application has done with `setMessages`, by comparing a page's messages with those that it had before.
 *
 * A message counts as removed only if the page had it, and still has the very object of a question before it. So a page deletes nothing
 * when it is cleared, reset to its greeting, trimmed to its latest messages, or filled from an outdated cache.
 */

import type { UIMessage } from "ai";
import { textOf } from "./messages.js";
import type { Outbox } from "./outbox.js";

type Update = (shown: UIMessage[]) => UIMessage[];

/** A reply that streams, or is replayed, differs only in its length. */
function isRewritten(former: UIMessage, message: UIMessage): boolean {
  if (former === message) return false;
  const before = textOf(former);
  const now = textOf(message);
  return message.role === "user" ? now !== before : !now.startsWith(before) && !before.startsWith(now);
}

export class PageEdits {
  /** The messages that the next request deletes. Until then, the page can put them back. */
  readonly removedIds = new Set<string>();
  #former: UIMessage[] = [];

  constructor(
    private readonly setMessages: (update: Update) => void,
    private readonly outbox: Outbox,
    private readonly onError: (error: unknown) => void,
    private readonly mayDelete: boolean,
  ) {}

  /** Update the page, without bringing back the messages that it has removed. */
  show(update: Update): void {
    this.setMessages((shown) => {
      this.#compare(shown);
      this.#former = update(shown).filter(({ id }) => !this.removedIds.has(id));
      return [...this.#former];
    });
  }

  /** Take note of the page's current messages. */
  observe(): void {
    this.show((shown) => shown);
  }

  /** An edit or a regeneration has cut the page off after `last`. The messages that followed stay in their branch. */
  observeBranch(last: UIMessage | undefined, replyId: string | undefined): void {
    const index = this.#former.findIndex(({ id }) => id === last?.id);
    const former = this.#former[index];
    if (former && last?.role === "user" && isRewritten(former, last)) {
      this.outbox.mark(last, "pending");
      this.#former[index] = last;
    }
    const replyIndex = this.#former.findIndex(({ id }) => id === replyId);
    this.#former.length = Math.max(index + 1, replyIndex);
    this.observe();
  }

  #compare(shown: UIMessage[]): void {
    const current = new Map(shown.map((message) => [message.id, message]));
    for (const id of current.keys()) this.removedIds.delete(id);
    let followsKeptQuestion = false;
    let keptCount = 0;
    for (const former of this.#former) {
      const message = current.get(former.id);
      const isRemoved = !message && !this.outbox.isUnstoredQuestion(former);
      if (isRemoved && followsKeptQuestion && this.mayDelete) this.removedIds.add(former.id);
      else if (isRemoved) keptCount++;
      if (message && isRewritten(former, message)) {
        this.onError(new Error(`setMessages changed message ${former.id} only in this page: store the change with the persona's editMessage`));
      }
      followsKeptQuestion ||= message === former && former.role === "user";
    }
    if (keptCount) this.onError(new Error(`setMessages removed ${keptCount} messages only in this page: delete them with the persona's deleteMessage`));
  }
}
