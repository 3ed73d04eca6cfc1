/**
 * Converts between the AI SDK's messages and stored ones.
 *
 * A user's message is stored as its payload. A reply is stored as its chunks: text and reasoning as a live reply's own, and the others as
 * parts. So one stored form serves a reload, a resumed stream and the next prompt, however the reply ended.
 */

import { type UIMessage, type UIMessageChunk, isTextUIPart, isToolUIPart, readUIMessageStream } from "ai";
import { type Part, orderedParts } from "../parts.js";
import type { Message, Persona } from "../personas.js";

const APPROVAL = "approval-answer";
export type Prose = "text" | "reasoning";

/** Whether a chunk starts, extends or ends text or reasoning. Others, such as `reasoning-file`, are parts of their own. */
export function proseOf(type: string): Prose | undefined {
  return /^(text|reasoning)-(?:start|delta|end)$/.exec(type)?.[1] as Prose | undefined;
}

export function textOf({ parts }: UIMessage): string {
  const texts = parts.filter(isTextUIPart).map(({ text }) => text);
  return texts.join("\n");
}

/** Turns a reply into chunks as it grows. */
export class Replay {
  #parts = 0;
  #characters = 0;
  readonly #openIds: Partial<Record<Prose, string>> = {};
  /** Set while the open text or reasoning has no chunks of its own, because another kind of writer wrote it. */
  #implied: Prose | undefined;

  /** The chunks that earlier calls have not returned. */
  *advance(message: Message): Generator<UIMessageChunk> {
    const parts = orderedParts(message);
    for (const part of parts.slice(this.#parts)) {
      if (part.type === "text" || part.type === "reasoning") {
        yield* this.#prose(part.type, part.text?.slice(this.#characters) ?? "");
        this.#characters = part.text?.length ?? 0;
        if (part === parts.at(-1)) break; // it may still grow
      } else {
        yield* this.#other(part);
      }
      this.#parts++;
      this.#characters = 0;
    }
    if (message.status !== "streaming") yield* [...this.#close("text"), ...this.#close("reasoning")];
  }

  *#prose(kind: Prose, delta: string): Generator<UIMessageChunk> {
    if (this.#openIds[kind] === undefined) {
      yield* this.#close(this.#implied);
      this.#implied = kind;
      this.#openIds[kind] = kind;
      yield { type: `${kind}-start`, id: kind };
    }
    if (delta) yield { type: `${kind}-delta`, id: this.#openIds[kind], delta };
  }

  *#close(kind: Prose | undefined): Generator<UIMessageChunk> {
    const id = kind && this.#openIds[kind];
    if (!kind || id === undefined) return;
    this.#implied = this.#openIds[kind] = undefined;
    yield { type: `${kind}-end`, id };
  }

  *#other(part: Part): Generator<UIMessageChunk> {
    yield* this.#close(this.#implied);
    // Version 6 of the AI SDK forgets its open parts at the end of a step, and version 7 does not. No chunk needs that end, so it is left out.
    if (part.type === "finish-step") return;
    if (part.type === "reset-step") this.#openIds.text = this.#openIds.reasoning = undefined;
    const kind = proseOf(part.type);
    if (kind) this.#openIds[kind] = part.type.endsWith("-end") ? undefined : String(part.id);
    const call = { toolCallId: String(part.id), dynamic: true };
    if (part.type === "tool_call") yield { type: "tool-input-available", ...call, toolName: String(part.name), input: part.input };
    else if (part.type === "tool_result") yield { type: "tool-output-available", ...call, output: part.output };
    else if (part.type !== APPROVAL) yield part as UIMessageChunk;
  }
}

export function streamOf(chunks: Iterator<UIMessageChunk> | AsyncIterator<UIMessageChunk>): ReadableStream<UIMessageChunk> {
  return new ReadableStream({
    async pull(controller) {
      const next = await chunks.next();
      if (next.done) controller.close();
      else controller.enqueue(next.value);
    },
    cancel: () => void chunks.return?.(),
  });
}

/** The approvals and tool outputs that a page's copy of a reply adds to the stored one. Nothing else in that copy is trusted. */
export function answersIn(copy: UIMessage, stored: UIMessage): Part[] {
  const answered = new Map(copy.parts.filter(isToolUIPart).map((part) => [part.toolCallId, part]));
  return stored.parts.filter(isToolUIPart).flatMap(({ toolCallId, state }): Part[] => {
    const answer = answered.get(toolCallId);
    if (state === "approval-requested" && answer?.state === "approval-responded") {
      return [{ type: APPROVAL, toolCallId, approved: answer.approval?.approved === true, reason: answer.approval?.reason }];
    }
    if (state !== "input-available") return [];
    if (answer?.state === "output-error") return [{ type: "tool-output-error", toolCallId, errorText: String(answer.errorText) }];
    return answer?.state === "output-available" ? [{ type: "tool-output-available", toolCallId, output: answer.output }] : [];
  });
}

function applyApprovals(reply: UIMessage, parts: Partial<Part>[]): void {
  for (const { toolCallId, approved, reason } of parts.filter(({ type }) => type === APPROVAL)) {
    const tool = reply.parts.filter(isToolUIPart).find((part) => part.toolCallId === toolCallId);
    if (!tool) continue;
    const state = tool.state === "approval-requested" ? "approval-responded" : tool.state;
    Object.assign(tool, { state, approval: { ...tool.approval, approved, reason } });
  }
}

/** Also converts messages that other clients wrote. */
export async function toUIMessage(persona: Persona, message: Message): Promise<UIMessage> {
  const { id, payload, content } = message;
  const role = message.author === persona.name ? "assistant" : "user";
  if (Array.isArray(payload?.parts)) return { ...(payload as unknown as UIMessage), id, role };
  if (!message.parts?.length) return { id, role, parts: content ? [{ type: "text", text: content }] : [] };
  let reply: UIMessage = { id, role, parts: [] };
  for await (const state of readUIMessageStream({ stream: streamOf(new Replay().advance(message)) })) reply = { ...state, id };
  applyApprovals(reply, message.parts);
  return reply;
}
