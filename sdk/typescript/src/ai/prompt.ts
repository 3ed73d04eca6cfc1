/** Gets a turn's prompt from the agent, in the form that `streamText` takes. */

import { type ModelMessage, type UIMessage, convertToModelMessages } from "ai";
import type { Context, ContextOptions, Persona } from "../personas.js";

export type PromptOptions = Pick<ContextOptions, "name" | "instructions" | "card" | "window_tokens" | "size" | "time_zone">;

export interface ModelPrompt {
  system?: string;
  messages: ModelMessage[];
}

interface Asked {
  persona: Persona;
  user: string;
  chat: string;
  /** The chat up to the reply. */
  messages: UIMessage[];
}

const BEGINNING = "(The scene begins.)";
const TEXT_PARTS = new Set(["text", "reasoning", "step-start"]);

const hasOnlyText = ({ parts }: UIMessage) => parts.every(({ type }) => TEXT_PARTS.has(type));

/** The agent knows only the text of these messages, so those with files or tools come from the page's format. */
async function withAllParts(shown: UIMessage[], question: UIMessage, recalled: string): Promise<ModelMessage[]> {
  const asked: UIMessage = { ...question, parts: recalled ? [{ type: "text", text: recalled }, ...question.parts] : question.parts };
  const messages = shown.map((message) => (message === question ? asked : message));
  return convertToModelMessages(messages, { ignoreIncompleteToolCalls: true });
}

export async function promptFor({ persona, user, chat, messages }: Asked, options: PromptOptions): Promise<[ModelPrompt, Context]> {
  const question = messages.filter(({ role }) => role === "user").at(-1);
  const context = await (question
    ? persona.context(user, "", { ...options, conversation: chat, reply_to: question.id })
    : persona.context(user, BEGINNING, { ...options, size: 0 }));
  const assembled = context.messages as ModelMessage[];
  const [first] = assembled;
  const system = first?.role === "system" ? { system: first.content } : {};
  const [firstId] = (context.prompt?.told.turns ?? [question?.id]) as string[];
  const shown = messages.slice(Math.max(messages.findIndex(({ id }) => id === firstId), 0));
  if (!question || (question === messages.at(-1) && shown.every(hasOnlyText))) {
    return [{ ...system, messages: assembled.filter(({ role }) => role !== "system") }, context];
  }
  return [{ ...system, messages: await withAllParts(shown, question, context.prompt?.recalled ?? "") }, context];
}
