/**
 * Tracks what only the page has: messages whose request failed, and its approvals and tool outputs.
 *
 * The default transport sends the whole chat, so its next request delivers these. Ours sends them beside the request's own message.
 * The AI SDK replaces a message's object when it changes, so an object stands for one state of a message.
 */

import { type UIMessage, isTextUIPart, isToolUIPart } from "ai";

const ANSWERED = new Set(["approval-responded", "output-available", "output-error"]);

const answersOf = ({ parts }: UIMessage) => parts.filter((part) => isToolUIPart(part) && ANSWERED.has(part.state));
const textOf = ({ parts }: UIMessage) => parts.filter(isTextUIPart).map(({ text }) => text).join("\n");

export class Outbox {
  readonly #failed = new WeakSet<UIMessage>();
  readonly #settled = new WeakSet<UIMessage>();
  readonly #suspected = new WeakSet<UIMessage>();

  fail(message: UIMessage): void {
    this.#failed.add(message);
  }

  hasFailed(message: UIMessage): boolean {
    return this.#failed.has(message);
  }

  /** These are stored, or the backend has refused them for good. */
  settle(messages: UIMessage[]): void {
    for (const message of messages) {
      this.#failed.delete(message);
      this.#settled.add(message);
    }
  }

  /** These were in a refused request, and may be the cause. They get one more attempt, so that they cannot block the chat for ever. */
  suspect(messages: UIMessage[]): void {
    this.settle(messages.filter((message) => this.#suspected.has(message)));
    for (const message of messages) this.#suspected.add(message);
  }

  /** What the backend may lack of these messages. Of a reply, that is only its answered tool calls. */
  unsent(messages: UIMessage[]): UIMessage[] {
    return messages.flatMap((message) => {
      if (this.#failed.has(message)) return [message];
      const parts = this.#settled.has(message) ? [] : answersOf(message);
      return parts.length ? [{ id: message.id, role: message.role, parts }] : [];
    });
  }

  /** The stored chat with the failed messages in `shown`. A failed edit hides the messages after it, as it did when it was made. */
  keepFailed(shown: UIMessage[], stored: UIMessage[]): UIMessage[] {
    const kept = [...stored];
    for (const message of shown.filter((one) => this.#failed.has(one))) {
      const copy = kept.find(({ id }) => id === message.id);
      if (copy && textOf(copy) === textOf(message)) continue; // only the response was lost
      if (copy) kept.length = kept.indexOf(copy);
      kept.push(message);
    }
    return kept;
  }
}
