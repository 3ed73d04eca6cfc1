/** Answers the requests of `PilotfishChatTransport` in a backend. */

import { type UIMessage, type UIMessageChunk, createUIMessageStreamResponse, isToolUIPart, safeValidateUIMessages } from "ai";
import { Conflict, InvalidRequest, NotFound, SidecarError } from "../errors.js";
import { type Part, codePoints } from "../parts.js";
import type { Message, Persona } from "../personas.js";
import type { ReplyWriter } from "../reply_writer.js";
import { type FileOptions, storableChunks, storableMessage, withSentFiles } from "./files.js";
import { answersIn, streamOf, toUIMessage } from "./messages.js";
import { type ModelPrompt, type PromptOptions, promptFor } from "./prompt.js";
import { Recorder } from "./recorder.js";

export interface GeneratedTurn {
  /** The character, the latest turns and what is recalled, to spread into `streamText`. */
  prompt: (options?: PromptOptions) => Promise<ModelPrompt>;
  /** The stored chat, for a prompt of your own. */
  messages: UIMessage[];
  /** Fires when any device stops the reply. */
  abortSignal: AbortSignal;
  /** For `streamText`, since its stream hides the model's error. Later prompts then leave out what the provider has refused. */
  onError: (event: { error: unknown }) => void;
}

export interface RespondOptions extends Pick<FileOptions, "storeFile"> {
  persona: Persona;
  /** The user whom your backend has authenticated. The chat's ID must start with `USER/`. */
  user: string;
  /** Calls the model. */
  generate: (turn: GeneratedTurn) => ReadableStream<UIMessageChunk> | Promise<ReadableStream<UIMessageChunk>>;
  /** Limits the user's tokens, as in `20000/day`. Once they are used up, the page gets 429, and nothing is stored. */
  plan?: string;
  /** The most messages that `generate` receives. Default: 100. */
  limit?: number;
  /** Stored at the start of a chat that is still empty, such as a greeting. Give `useChat` the same `messages`, with the same IDs. */
  initialMessages?: UIMessage[];
  /** The tools that `generate` uses. The page may answer those without `execute` even if their step was cut off. */
  tools?: Record<string, { execute?: unknown; inputSchema?: unknown }>;
  /** On a serverless platform, its function that keeps work running after the page has gone. */
  waitUntil?: (work: Promise<void>) => void;
  /** Receives the errors that occur after the response has begun, and reports of files and tool outputs that were left out. Default: `console.error`. */
  onError?: (error: unknown) => void;
}

type Route = RespondOptions & FileOptions;

interface ChatRequest {
  id: string;
  trigger: string;
  /** The question, the reply to continue, or what precedes the reply to regenerate. Nothing precedes a greeting. */
  message?: UIMessage;
  /** The reply to regenerate, if the page has named it. */
  replyId?: string;
  /** Set for a question whose request failed, or a reply with answered tool calls. The turn's own request follows. */
  storeOnly?: boolean;
}

interface Turn {
  history: Message[];
  writer: ReplyWriter;
}

const REGENERATE = "regenerate-message";

const outdated = () => new Conflict("the reply has changed on another device", "conflict", 409);

async function readRequest(request: Request, user: string): Promise<ChatRequest> {
  const body = (await request.json().catch(() => null)) as ChatRequest | null;
  if (typeof body?.id !== "string" || user.includes("/") || !body.id.startsWith(`${user}/`)) {
    throw new InvalidRequest(`id: expected a chat whose name starts with ${user}/`, "forbidden", 403);
  }
  if (body.trigger === REGENERATE && body.message === undefined) return body;
  const checked = await safeValidateUIMessages({ messages: [body.message] });
  if (!checked.success || body.message?.role === "system") throw new InvalidRequest("message: expected a UI message", "bad_request", 400);
  return body;
}

/** They come from the backend, since a page must not put words into the persona's mouth. */
async function storeInitialMessages({ persona, user, initialMessages = [] }: Route, { id: chat, message: sent }: ChatRequest): Promise<void> {
  if (initialMessages.some(({ role }) => role === "system")) throw new TypeError("initialMessages: pass a system prompt to the model instead");
  if (!initialMessages.length || (await persona.history(chat, { limit: 1 })).length) return;
  const messages = initialMessages.map((message) => {
    const { id, role, parts, metadata } = message;
    const [first] = parts;
    const isPlain = parts.length === 1 && first?.type === "text" && metadata === undefined; // only a reply without a payload can be continued
    return { id, author: role === "user" ? user : persona.name, time: Date.now() / 1000, ...(isPlain ? { content: first.text } : { payload: message }) };
  });
  try {
    await persona.importMessages(chat, messages, { user });
  } catch (error) {
    const isReturning = error instanceof Conflict && error.code === "user_erased" && sent?.role === "user";
    if (!isReturning) throw error;
    await persona.importMessages(chat, messages, { user, restore: true }); // the message that brings the user back must follow them
  }
}

async function historyUpTo({ persona, limit = 100 }: RespondOptions, chat: string, id: string): Promise<[Message[], Message]> {
  const last = await persona.message(chat, id);
  if (!last) throw new NotFound(`message ${id} is not in this chat`, "message_not_found", 404);
  return [limit > 1 ? await persona.history(chat, { before: id, limit: limit - 1 }) : [], last];
}

/** A new question is appended, and an edited one starts a branch. */
async function storeQuestion(route: Route, chat: string, message: UIMessage): Promise<void> {
  const { persona, user } = route;
  const payload = await storableMessage(message, route);
  if (await persona.message(chat, message.id)) await persona.addAlternative(chat, message.id, user, null, { payload, branch: true });
  else await persona.addMessage(chat, user, null, { id: message.id, payload });
}

/** Whether the page may give an open call its output. In a step that was cut off, the call may be one that the server was still running. */
function isLeftToPage({ tools }: Route, { status, parts = [] }: Message, toolCallId: unknown): boolean {
  if (status === undefined) return true;
  const chunks: Partial<Part>[] = parts;
  const index = chunks.map((chunk) => chunk.type === "tool-input-available" && chunk.toolCallId).lastIndexOf(toolCallId);
  const call = chunks[index];
  if (!call || call.providerExecuted) return false;
  const tool = tools?.[String(call.toolName)];
  if (tool) return !tool.execute;
  const boundary = chunks.slice(index).find(({ type }) => type === "finish-step" || type === "start-step");
  return boundary?.type === "finish-step";
}

/** Reports and leaves out the outputs that a page could have forged. */
function trustedAnswers(route: Route, reply: Message, answers: Part[]): Part[] {
  return answers.filter(({ type, toolCallId }) => {
    if (type !== "tool-output-available" || isLeftToPage(route, reply, toolCallId)) return true;
    const problem = `the page's output for call ${String(toolCallId)} was not stored, since its tool may be the server's`;
    route.onError(new InvalidRequest(`${problem}: pass the page's tools to respond as \`tools\``, "bad_request", 400));
    return false;
  });
}

/** The answers that a page's copy of a reply adds, with what the user has typed into them moderated. */
async function newAnswers(route: Route, reply: Message, copy: UIMessage, stored: UIMessage): Promise<Part[]> {
  const answers = trustedAnswers(route, reply, answersIn(copy, stored));
  if (!answers.length) return [];
  const typed = answers.map(({ output, reason, errorText }) => ({ output, reason, errorText }));
  const moderated = await route.persona.moderate(route.user, typed);
  return answers.map((answer, place) => ({ ...answer, ...moderated[place] }));
}

/** Store the approvals and tool outputs of a reply that the page has not continued. The reply keeps its status. */
async function storeAnswers(route: Route, chat: string, copy: UIMessage): Promise<void> {
  const { persona } = route;
  const reply = await persona.message(chat, copy.id);
  if (!reply) return;
  const answers = await newAnswers(route, reply, copy, await toUIMessage(persona, reply));
  if (!answers.length) return;
  const writer = await reopen(persona, chat, reply);
  for (const answer of answers) writer.writePart(answer);
  if (reply.status === "stopped") await persona.stopMessage(chat, reply.id);
  await (reply.status === "interrupted" ? writer.interrupt() : writer.finish());
}

/** Store a message without replying to it. */
async function storeMessage(route: Route, chat: string, message: UIMessage): Promise<Response> {
  if (message.role === "user") await storeQuestion(route, chat, message);
  else await storeAnswers(route, chat, message);
  return createUIMessageStreamResponse({ stream: streamOf([].values()) });
}

/** Of two devices that answer the same tool call, only the first can reopen the reply. */
async function reopen(persona: Persona, chat: string, reply: Message): Promise<ReplyWriter> {
  const writer = await persona.continueMessage(chat, reply.id);
  writer.metadata = { ...reply.metadata, usage: undefined, refused: undefined }; // those belong to its earlier run
  if (writer.parts.length === (reply.parts?.length ?? 0)) return writer;
  await writer.finish();
  throw outdated();
}

/** A question that has a reply gets an alternative to it. One that another question follows starts a branch, as if it had been edited. */
async function startAnswer(options: Route, { id: chat, trigger }: ChatRequest, message: UIMessage): Promise<Turn> {
  const { persona, user } = options;
  const { id } = message;
  const repeated = trigger === "submit-message" ? undefined : await persona.message(chat, id);
  const [next] = repeated ? await persona.history(chat, { after: repeated.position, limit: 1 }) : [];
  const isWritten = !repeated || next?.author === user;
  if (isWritten) await storeQuestion(options, chat, message);
  const [earlier, stored] = await historyUpTo(options, chat, id);
  const mayLackFiles = isWritten && !options.storeFile;
  const question = mayLackFiles ? { ...stored, payload: { ...withSentFiles(await toUIMessage(persona, stored), message) } } : stored;
  const place = next?.author === persona.name ? { alternative_to: next.id, branch: true } : { reply_to: id, reply_to_version: question.selected ?? id };
  return { history: [...earlier, question], writer: await persona.streamMessage(chat, persona.name, { ...place, user }) };
}

/** For a reply that follows no question, such as a greeting. */
async function startRegeneration(options: Route, { id: chat, message, replyId }: ChatRequest): Promise<Turn> {
  const { persona, user } = options;
  const id = replyId ?? (await persona.history(chat, { after: message?.id, limit: 1 }))[0]?.id;
  if (!id) throw new NotFound("the chat has no reply to regenerate", "message_not_found", 404);
  const [history] = await historyUpTo(options, chat, id);
  return { history, writer: await persona.streamMessage(chat, persona.name, { alternative_to: id, branch: true, user }) };
}

/** The AI SDK runs an approved tool only if its reply ends the prompt. So an earlier reply moves there, with its question. */
async function startContinuation(options: Route, chat: string, message: UIMessage): Promise<Turn> {
  const { persona, limit = 100 } = options;
  const [earlier, reply] = await historyUpTo(options, chat, message.id);
  const stored = await toUIMessage(persona, reply);
  if (stored.role !== "assistant" || stored.parts.length > message.parts.length) throw outdated();
  const hasApproval = message.parts.filter(isToolUIPart).some(({ state }) => state === "approval-responded");
  const later = limit < 2 ? [] : await persona.history(chat, { after: reply.id, limit: limit - 1 });
  const answers = await newAnswers(options, reply, message, stored);
  const writer = await reopen(persona, chat, reply);
  for (const answer of answers) writer.writePart(answer);
  const at = codePoints(reply.content);
  const parts = [...(reply.parts ?? []), ...answers.map((answer) => ({ ...answer, at }))];
  const question = earlier.at(-1)?.author === persona.name ? [] : earlier.splice(-1);
  const exchange = [...question, { ...reply, parts }];
  const history = hasApproval ? [...earlier, ...later, ...exchange] : [...earlier, ...exchange, ...later];
  return { history: history.slice(-limit), writer };
}

async function startTurn(route: Route, request: ChatRequest): Promise<Turn> {
  const { id: chat, trigger, message } = request;
  if (message?.role === "user") return startAnswer(route, request, message);
  return message && trigger !== REGENERATE ? startContinuation(route, chat, message) : startRegeneration(route, request);
}

/** A reply that was stopped before its first word does not, and providers refuse an empty message. */
function saysAnything({ parts }: UIMessage): boolean {
  return parts.some((part) => part.type !== "step-start" && !("text" in part && part.text === ""));
}

async function run(route: Route, chat: string, turn: Turn, send: (chunk: UIMessageChunk) => void) {
  const { persona, user, generate, onError } = route;
  const { history, writer } = turn;
  const recorder = new Recorder(writer);
  let failure: UIMessageChunk | undefined; // sent last, since the page may retry at once, and the reply must be stored by then
  function noteError({ error }: { error: unknown }) {
    recorder.error ??= error;
    onError(error);
  }
  function fail(error: unknown) {
    const chunk = { type: "error", errorText: "The reply failed." } as const;
    recorder.add(chunk);
    failure ??= chunk;
    noteError({ error });
  }
  send({ type: "start", messageId: writer.id });
  try {
    const accepted = history.filter((message) => message.metadata?.refused !== true || message === history.at(-1));
    const messages = (await Promise.all(accepted.map((message) => toUIMessage(persona, message)))).filter(saysAnything);
    recorder.messages = messages;
    const prompt = async (options: PromptOptions = {}) => {
      const [assembled, context] = await promptFor({ persona, user, chat, messages }, options);
      writer.prompt = context.prompt;
      return assembled;
    };
    const reader = (await generate({ prompt, messages, abortSignal: writer.signal, onError: noteError })).getReader();
    for (let next = await reader.read(); !next.done; next = await reader.read()) {
      const chunk = next.value.type === "start" ? { ...next.value, messageId: writer.id } : next.value;
      for (const storable of await storableChunks(chunk, writer, route)) recorder.add(storable);
      if (chunk.type === "error") failure ??= chunk;
      else send(chunk);
    }
  } catch (error) {
    const hasEndedElsewhere = writer.status !== "streaming" && error === writer.signal.reason; // a stopped reply may be continued or deleted at once
    if (writer.status !== "stopped" && !hasEndedElsewhere) fail(error);
  }
  await recorder.end().catch(fail);
  if (failure) send(failure);
}

/** Store the page's message, and stream the reply to the page and into the chat. The reply goes on if the page leaves. */
export async function respond(request: Request, options: RespondOptions): Promise<Response> {
  const route = { ...options, onError: options.onError ?? console.error };
  let turn: Turn;
  let body: ChatRequest;
  try {
    body = await readRequest(request, options.user);
    if (options.plan && !body.storeOnly) await options.persona.checkPlan(options.user, options.plan);
    await storeInitialMessages(route, body);
    if (body.storeOnly && body.message) return await storeMessage(route, body.id, body.message);
    turn = await startTurn(route, body);
  } catch (error) {
    if (!(error instanceof SidecarError)) throw error;
    return new Response(error.message, { status: error.status || 503 });
  }
  let page: ReadableStreamDefaultController<UIMessageChunk> | undefined;
  const stream = new ReadableStream<UIMessageChunk>({
    start: (controller) => void (page = controller),
    cancel: () => void (page = undefined),
  });
  const work = run(route, body.id, turn, (chunk) => page?.enqueue(chunk)).finally(() => page?.close());
  options.waitUntil?.(work);
  return createUIMessageStreamResponse({ stream });
}
