/** Answers the requests of `PilotfishChatTransport` in a backend. */

import { type UIMessage, type UIMessageChunk, createUIMessageStreamResponse, safeValidateUIMessages } from "ai";
import { Conflict, InvalidRequest, NotFound, SidecarError } from "../errors.js";
import { codePoints } from "../parts.js";
import type { Message, Persona } from "../personas.js";
import type { ReplyWriter } from "../reply_writer.js";
import { answersIn, toUIMessage } from "./messages.js";
import { Recorder } from "./recorder.js";

export interface RespondOptions {
  persona: Persona;
  /** The user whom your backend has authenticated. The chat's ID must start with `USER/`. */
  user: string;
  /** Calls the model. `messages` come from storage, and `abortSignal` fires when any device stops the reply. */
  generate: (turn: { messages: UIMessage[]; abortSignal: AbortSignal }) => ReadableStream<UIMessageChunk> | Promise<ReadableStream<UIMessageChunk>>;
  /** The most messages that `generate` receives. Default: 100. */
  limit?: number;
  /** On a serverless platform, its function that keeps work running after the page has gone. */
  waitUntil?: (work: Promise<void>) => void;
  /** Receives the errors that occur after the response has begun. Default: `console.error`. */
  onError?: (error: unknown) => void;
}

interface ChatRequest {
  id: string;
  trigger: string;
  /** The question, or the reply to continue. */
  message: UIMessage;
}

interface Turn {
  history: Message[];
  writer: ReplyWriter;
}

async function readRequest(request: Request, user: string): Promise<ChatRequest> {
  const body = (await request.json().catch(() => null)) as ChatRequest | null;
  if (typeof body?.id !== "string" || user.includes("/") || !body.id.startsWith(`${user}/`)) {
    throw new InvalidRequest(`id: expected a chat whose name starts with ${user}/`, "forbidden", 403);
  }
  const checked = await safeValidateUIMessages({ messages: [body.message] });
  if (!checked.success || body.message.role === "system") throw new InvalidRequest("message: expected a UI message", "bad_request", 400);
  return body;
}

async function historyUpTo({ persona, limit = 100 }: RespondOptions, chat: string, id: string): Promise<[Message[], Message]> {
  const last = await persona.message(chat, id);
  if (!last) throw new NotFound(`message ${id} is not in this chat`, "message_not_found", 404);
  return [limit > 1 ? await persona.history(chat, { before: id, limit: limit - 1 }) : [], last];
}

/** A new question is appended, an edited one starts a branch, and a question that has a reply gets an alternative to it. */
async function startAnswer(options: RespondOptions, { id: chat, trigger, message }: ChatRequest): Promise<Turn> {
  const { persona, user } = options;
  const { id } = message;
  if (!(await persona.message(chat, id))) await persona.addMessage(chat, user, null, { id, payload: message });
  else if (trigger === "submit-message") await persona.addAlternative(chat, id, user, null, { payload: message, branch: true });
  const [earlier, question] = await historyUpTo(options, chat, id);
  const [next] = await persona.history(chat, { after: id, limit: 1 });
  const place = next?.author === persona.name ? { alternative_to: next.id, branch: true } : { reply_to: id, reply_to_version: question.selected ?? id };
  return { history: [...earlier, question], writer: await persona.streamMessage(chat, persona.name, { ...place, user }) };
}

/** Of two devices that approve the same tool call, only the first continues the reply. */
async function startContinuation(options: RespondOptions, { id: chat, message }: ChatRequest): Promise<Turn> {
  const { persona } = options;
  const [earlier, reply] = await historyUpTo(options, chat, message.id);
  const stored = await toUIMessage(persona, reply);
  const outdated = new Conflict("the reply has changed on another device", "conflict", 409);
  if (stored.role !== "assistant" || stored.parts.length > message.parts.length) throw outdated;
  const writer = await persona.continueMessage(chat, reply.id);
  if (writer.parts.length !== (reply.parts?.length ?? 0)) {
    await writer.finish();
    throw outdated;
  }
  const answers = reply.status === undefined ? answersIn(message, stored) : []; // a stopped reply's open calls may be the server's
  for (const answer of answers) writer.writePart(answer);
  const at = codePoints(reply.content);
  const parts = [...(reply.parts ?? []), ...answers.map((answer) => ({ ...answer, at }))];
  return { history: [...earlier, { ...reply, parts }], writer };
}

/** A reply that was stopped before its first word does not, and providers refuse an empty message. */
function saysAnything({ parts }: UIMessage): boolean {
  return parts.some((part) => part.type !== "step-start" && !("text" in part && part.text === ""));
}

async function run({ persona, generate, onError = console.error }: RespondOptions, turn: Turn, send: (chunk: UIMessageChunk) => void) {
  const { history, writer } = turn;
  const recorder = new Recorder(writer);
  function fail(error: unknown) {
    const chunk = { type: "error", errorText: "The reply failed." } as const;
    recorder.add(chunk);
    send(chunk);
    onError(error);
  }
  send({ type: "start", messageId: writer.id });
  try {
    const messages = await Promise.all(history.map((message) => toUIMessage(persona, message)));
    const reader = (await generate({ messages: messages.filter(saysAnything), abortSignal: writer.signal })).getReader();
    for (let next = await reader.read(); !next.done; next = await reader.read()) {
      const chunk = next.value.type === "start" ? { ...next.value, messageId: writer.id } : next.value;
      recorder.add(chunk);
      send(chunk);
    }
  } catch (error) {
    if (writer.status !== "stopped") fail(error);
  }
  await recorder.end().catch(fail);
}

/** Store the page's message, and stream the reply to the page and into the chat. The reply goes on if the page leaves. */
export async function respond(request: Request, options: RespondOptions): Promise<Response> {
  let turn: Turn;
  try {
    const body = await readRequest(request, options.user);
    turn = await (body.message.role === "user" ? startAnswer : startContinuation)(options, body);
  } catch (error) {
    if (!(error instanceof SidecarError)) throw error;
    return new Response(error.message, { status: error.status || 503 });
  }
  let page: ReadableStreamDefaultController<UIMessageChunk> | undefined;
  const stream = new ReadableStream<UIMessageChunk>({
    start: (controller) => void (page = controller),
    cancel: () => void (page = undefined),
  });
  const work = run(options, turn, (chunk) => page?.enqueue(chunk)).finally(() => page?.close());
  options.waitUntil?.(work);
  return createUIMessageStreamResponse({ stream });
}
