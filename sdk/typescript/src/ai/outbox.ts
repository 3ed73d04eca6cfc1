/**
 * Tracks what only the page has: messages whose request failed, and its approvals and tool outputs.
 *
 * The default transport sends the whole chat, so its next request delivers these. Ours first sends each in a request of its own,
 * so that the route checks it like any other message.
 * The AI SDK replaces a message's object when it changes, so an object stands for one state of a message.
 */

import { type UIMessage, isToolUIPart } from "ai";
import { textOf } from "./messages.js";

/** A pending message is sent again with the next request. A refused one is sent again only if the user retries it. */
export type Delivery = "pending" | "refused" | "stored";

const ANSWERED = new Set(["approval-responded", "output-available", "output-error"]);

const hasAnswers = ({ parts }: UIMessage) => parts.some((part) => isToolUIPart(part) && ANSWERED.has(part.state));

export class Outbox {
  readonly #deliveries = new WeakMap<UIMessage, Delivery>();

  mark(message: UIMessage, delivery: Delivery): void {
    this.#deliveries.set(message, delivery);
  }

  wasSent(message: UIMessage): boolean {
    return this.#deliveries.has(message);
  }

  isPendingQuestion(message: UIMessage): boolean {
    return message.role === "user" && this.#deliveries.get(message) === "pending";
  }

  isUnstoredQuestion(message: UIMessage): boolean {
    const delivery = this.#deliveries.get(message) ?? "stored";
    return message.role === "user" && delivery !== "stored";
  }

  /** The messages that the backend may lack, or whose answered tool calls it may lack. */
  unsent(messages: UIMessage[]): UIMessage[] {
    return messages.filter((message) => {
      const delivery = this.#deliveries.get(message);
      return delivery ? delivery === "pending" : hasAnswers(message);
    });
  }

  /** The stored chat with the failed messages in `shown`. A failed edit hides the messages after it, as it did when it was made. */
  keepFailed(shown: UIMessage[], stored: UIMessage[]): UIMessage[] {
    const kept = [...stored];
    for (const message of shown.filter((one) => this.isPendingQuestion(one))) {
      const copy = kept.find(({ id }) => id === message.id);
      if (copy && textOf(copy) === textOf(message)) continue; // only the response was lost
      if (copy) kept.length = kept.indexOf(copy);
      kept.push(message);
    }
    return kept;
  }
}
