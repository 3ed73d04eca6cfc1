/** Plays the same generated actions, without a pause, with the AI SDK's default transport and with ours. AI_SEEDS=3,4 selects other runs. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";

import { DefaultChatTransport, type UIMessage, type UIMessageChunk, createUIMessageStreamResponse, isToolUIPart } from "ai";
import { Sidecar } from "pilotfish-sdk";
import { PilotfishChatTransport, respond } from "pilotfish-sdk/ai";
import { UserClient } from "pilotfish-sdk/browser";
import { Page } from "./ai_page.js";

const IS_FULL = process.env.PILOTFISH_TEST_SUITE === "full";
const SEEDS = process.env.AI_SEEDS ?? (IS_FULL ? "1,2,3,4" : "1");
const STEPS = IS_FULL ? 30 : 10;
const USERS = ["vi", "VXNlcjo0Mg==", "vi@example.com", "auth0|龍 1"];
const ID_SHAPES = ["", "msg-", "a/b?c#d&e=%2F+", "龍 🐉", "0123456789abcdef".repeat(2), "x".repeat(90)];
const TEXTS = ["Hello", " 龍 🐉\r\n", "<b>\0</b>", "a pasted page ".repeat(6000)];
const PHOTO = { type: "file", mediaType: "image/png", url: `data:image/png;base64,${"A".repeat(300_000)}` } as const;

const prose = (kind: string, delta: string) => [{ type: `${kind}-start`, id: "0" }, { type: `${kind}-delta`, id: "0", delta }, { type: `${kind}-end`, id: "0" }];
const call = (toolCallId: string) => ({ type: "tool-input-available", toolCallId, toolName: "act", input: { toolCallId } });
const EXTRAS: ((id: string) => object[])[] = [
  (id) => [call(id)], // the page runs this tool
  (id) => [call(id), { type: "tool-approval-request", toolCallId: id, approvalId: id }],
  (id) => [call(id), { type: "tool-output-available", toolCallId: id, output: TEXTS }],
  (id) => [...prose("reasoning", id), { type: "source-url", sourceId: id, url: "https://example.com" }],
  (id) => [1, 2].map((step) => ({ type: "data-note", id: "n", data: [id, step] })),
];

/** Leaves out what may differ: the IDs of replies, and whether the text of a reply that was cut off counts as done. */
function comparable(messages: UIMessage[]): unknown {
  const brief = (name: string, value: unknown) => {
    if (name === "state" && (value === "streaming" || value === "done")) return undefined;
    return typeof value === "string" && value.length > 200 ? `${value.slice(0, 20)}… ${value.length}` : value;
  };
  return JSON.parse(JSON.stringify(messages.map((message) => (message.role === "user" ? message : { ...message, id: "" })), brief));
}

async function waitUntil(condition: () => boolean | Promise<boolean>): Promise<void> {
  const deadline = Date.now() + 30_000;
  while (!(await condition()) && Date.now() < deadline) await setTimeout(10);
}

/** A user, a network and a model, whose choices all come from the seed. */
class Play {
  readonly log: unknown[] = [];
  #step = 0;
  #fate = "finish";

  constructor(private seed: number) {}

  pick<T>(choices: T[]): T {
    this.seed = (this.seed * 48271) % 2147483647;
    return choices[this.seed % choices.length];
  }

  network(backend: (request: Request) => Promise<Response>): typeof fetch {
    return async (url, init) => {
      if (this.#fate === "offline") throw new TypeError("fetch failed");
      return backend(new Request(url, init));
    };
  }

  generate = ({ messages, abortSignal }: { messages: UIMessage[]; abortSignal: AbortSignal }, messageId?: string) => {
    this.log.push(comparable(messages));
    const chunks: object[] = [{ type: "start", messageId, messageMetadata: { step: this.#step } }];
    for (const { state, toolCallId, approval } of messages.at(-1)!.parts.filter(isToolUIPart)) {
      if (state !== "approval-responded") continue;
      chunks.push(approval.approved ? { type: "tool-output-available", toolCallId, output: "receipt" } : { type: "tool-output-denied", toolCallId });
    }
    const text = prose("text", `${this.pick(TEXTS)} Reply ${this.#step}.`);
    const extras = ["a", "b"].flatMap((name) => this.pick(EXTRAS)(`${name}${this.#step}`));
    chunks.push({ type: "start-step" });
    if (this.#fate === "finish") chunks.push(...text, ...extras, { type: "finish-step" }, { type: "finish" });
    else chunks.push(...extras, ...text.slice(0, 2));
    if (this.#fate === "error") chunks.push({ type: "error", errorText: "overloaded" });
    const start = (controller: ReadableStreamDefaultController) => {
      for (const chunk of chunks) controller.enqueue(chunk);
      if (this.#fate === "stop") abortSignal.addEventListener("abort", () => controller.error(abortSignal.reason));
      else controller.close();
    };
    return new ReadableStream<UIMessageChunk>({ start });
  };

  /** Answers some of the open tool calls, also those of earlier replies. */
  async #answer(page: Page): Promise<void> {
    for (const { state, toolCallId, approval } of page.messages.flatMap(({ parts }) => parts.filter(isToolUIPart))) {
      const choice = this.pick(["yes", "no", "later"]);
      if (choice === "later") continue;
      if (state === "approval-requested") await page.addToolApprovalResponse({ id: approval.id, approved: choice === "yes", reason: choice });
      if (state !== "input-available") continue;
      if (choice === "yes") await page.addToolOutput({ tool: "act", toolCallId, output: this.pick([...TEXTS, null, { n: 1 }]) });
      else await page.addToolOutput({ tool: "act", toolCallId, state: "output-error", errorText: "failed" });
    }
  }

  /** Sometimes removes an exchange other than the first. */
  #remove(page: Page): void {
    const questions = page.messages.filter(({ role }) => role === "user");
    const question = this.pick([undefined, undefined, ...questions.slice(1).slice(-2)]);
    if (!question) return;
    const start = page.messages.indexOf(question);
    const end = start + (page.messages[start + 1]?.role === "assistant" ? 2 : 1);
    this.log.push(`remove ${start} to ${end}`);
    page.setMessages((shown) => [...shown.slice(0, start), ...shown.slice(end)]);
  }

  #request(page: Page, action: string): Promise<void> {
    const text = `${this.#step} ${this.pick(TEXTS)}`;
    const parts = [...this.pick([[], [], [], [PHOTO]]), { type: "text" as const, text }];
    const questions = page.messages.filter(({ role }) => role === "user");
    if (action === "continue") return page.sendMessage();
    if (action === "regenerate") return page.regenerate({ messageId: this.pick([undefined, ...page.messages.slice(-4)])?.id });
    if (action === "edit") return page.sendMessage({ parts, messageId: this.pick(questions.slice(-3)).id });
    return page.sendMessage({ parts, id: this.pick(ID_SHAPES) + this.#step, metadata: this.pick([undefined, { step: this.#step }]) });
  }

  /** `replyText` reads what a stop would keep. */
  async run(page: Page, replyText: () => Promise<string>): Promise<void> {
    for (; this.#step <= STEPS; this.#step++) {
      await this.#answer(page);
      const isPlain = this.#step % STEPS === 0;
      const action = isPlain ? "send" : this.pick(["send", "send", "send", "continue", "continue", "regenerate", "edit"]);
      if (action === "send" && page.status === "ready") this.#remove(page);
      const mishaps = { send: ["error", "stop", "offline"], edit: ["error", "offline"], regenerate: ["error", "stop"], continue: ["offline"] };
      this.#fate = isPlain ? "finish" : this.pick(["finish", "finish", "finish", ...mishaps[action as keyof typeof mishaps]]);
      this.log.push(`${this.#step}: ${action}, ${this.#fate}`);
      const request = this.#request(page, action);
      if (this.#fate === "stop") {
        const ending = `Reply ${this.#step}.`;
        await waitUntil(async () => page.status === "error" || (JSON.stringify(page.lastMessage).includes(ending) && (await replyText()).includes(ending)));
        await page.stop();
      }
      await request;
      this.log.push(page.error?.message ?? page.status);
    }
  }
}

async function playDefault(seed: number) {
  const play = new Play(seed);
  const fetch = play.network(async (request) => {
    const { messages, messageId } = (await request.json()) as { messages: UIMessage[]; messageId?: string };
    const { id, role, parts } = messages.find((message) => message.id === messageId) ?? messages.at(-1)!;
    const replyId = role === "user" ? JSON.stringify(parts.at(-1)).slice(0, 40) : id; // as with us, a regenerated reply keeps its ID
    if (parts.filter(isToolUIPart).some(({ state }) => state === "approval-responded")) {
      const index = messages.findIndex((message) => message.id === id);
      messages.push(...messages.splice(index - 1, 2)); // any route must end the prompt with an approval, or the AI SDK does not run the tool
    }
    return createUIMessageStreamResponse({ stream: play.generate({ messages, abortSignal: request.signal }, replyId) });
  });
  const page = new Page({ transport: new DefaultChatTransport({ api: "http://localhost/chat", fetch }) });
  await play.run(page, async () => JSON.stringify(page.lastMessage));
  return { log: play.log, messages: comparable(page.messages) };
}

async function compare(sidecar: Sidecar, seed: number): Promise<void> {
  const expected = await playDefault(seed);
  const play = new Play(seed);
  const user = `${seed}${USERS[seed % USERS.length]}`;
  const id = `${user}/${ID_SHAPES[seed % ID_SHAPES.length]}${Date.now()}`;
  const persona = sidecar.persona("sage");
  const token = await sidecar.userToken(user, { conversations: { sage: "write" } });
  const client = new UserClient({ url: `http://${process.env.BROWSER_LISTENER}`, token, timeout_s: 60 });
  const fetch = play.network((request) => respond(request, { persona, user, generate: play.generate, tools: { act: {} } }));
  const leaving: (() => void)[] = [];
  function open(): Page {
    const transport = new PilotfishChatTransport({ api: "http://localhost/chat", fetch, persona: client.persona("sage"), deleteRemoved: true });
    const page = new Page({ id, transport });
    leaving.push(transport.follow(page));
    return page;
  }
  try {
    const [phone, laptop] = [open(), open()];
    await play.run(phone, async () => JSON.stringify(laptop.messages.slice(-1)));
    for (const [index, entry] of expected.log.entries()) {
      const actions = expected.log.slice(0, index).filter((line) => typeof line === "string");
      const where = `seed ${seed} after ${actions.slice(-5).join("; ")}`;
      assert.deepEqual({ where, entry: play.log[index] }, { where, entry });
    }
    for (const page of [open(), phone, laptop]) {
      await waitUntil(() => isDeepStrictEqual(comparable(page.messages), expected.messages));
      assert.deepEqual(comparable(page.messages), expected.messages);
    }
  } finally {
    for (const leave of leaving) leave();
    client.close();
  }
}

test("generated actions give the prompts and messages of the default transport", async (context) => {
  const sidecar = new Sidecar({ timeout_s: 60 });
  context.after(() => sidecar.close());
  for (const seed of SEEDS.split(",")) await compare(sidecar, Number(seed));
});
