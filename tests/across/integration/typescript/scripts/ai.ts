import assert from "node:assert/strict";
import { after, afterEach, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import type { UIMessage, UIMessageChunk } from "ai";
import { convertToModelMessages, isToolUIPart, jsonSchema, simulateReadableStream, streamText, tool } from "ai";
import { MockLanguageModelV3 } from "ai/test";
import { Sidecar } from "pilotfish-sdk";
import { PilotfishChatTransport, type RespondOptions, respond, toUIMessage } from "pilotfish-sdk/ai";
import { UserClient } from "pilotfish-sdk/browser";
import { Page } from "./ai_page.js";

const sidecar = new Sidecar({ timeout_s: 60 });
const persona = sidecar.persona("sage");
const token = await sidecar.userToken("una", { conversations: { sage: "write" } });
const client = new UserClient({ url: `http://${process.env.BROWSER_LISTENER}`, token, timeout_s: 60 });
const page = client.persona("sage");
const devices: Device[] = [];
afterEach(() => {
  for (const device of devices.splice(0)) device.leave(); // a user's watches are limited
});
after(async () => {
  client.close();
  await sidecar.close();
});

/** Each has the model's chunks, and promises to wait for. */
const scripts: object[][] = [];
const says = (delta: string) => [{ type: "text-start", id: "t" }, { type: "text-delta", id: "t", delta }, { type: "text-end", id: "t" }];
const calls = (toolName: string) => ({ type: "tool-call", toolCallId: toolName, toolName, input: "{}" });
const FINISH = { type: "finish", finishReason: { unified: "stop" }, usage: { inputTokens: {}, outputTokens: {} } };
const model = new MockLanguageModelV3({
  async doStream({ abortSignal }) {
    const script = scripts.shift();
    if (!script) throw new Error("the model is down");
    async function start(controller: ReadableStreamDefaultController) {
      abortSignal?.addEventListener("abort", () => controller.error(abortSignal.reason));
      for (const step of [...script!, FINISH]) controller.enqueue(await step);
      controller.close();
    }
    return { stream: new ReadableStream({ start }) };
  },
});
let purchases = 0;
const inputSchema = jsonSchema<object>({ type: "object" });
const tools = {
  buy: tool({ inputSchema, needsApproval: true, execute: async () => `receipt ${++purchases}` }),
  research: tool({
    inputSchema,
    async *execute() {
      for (let words = 1; words <= 500; words++) yield "a long word ".repeat(words * 2);
    },
  }),
};
const generate: RespondOptions["generate"] = async ({ messages, abortSignal }) => {
  const prompt = await convertToModelMessages(messages, { ignoreIncompleteToolCalls: true });
  return streamText({ model, tools, messages: prompt, abortSignal, onError() {} }).toUIMessageStream();
};
const route = (options: Partial<RespondOptions> = {}): typeof fetch => {
  return (url, init) => respond(new Request(url, init), { persona, user: "una", generate, ...options });
};

/** A route whose reply has these chunks, after waiting for those that are promises. */
function sending(chunks: object[], options: Partial<RespondOptions> = {}): typeof fetch {
  async function start(controller: ReadableStreamDefaultController<UIMessageChunk>) {
    for (const chunk of chunks) controller.enqueue((await chunk) as UIMessageChunk);
    controller.close();
  }
  return route({ generate: () => new ReadableStream({ start }), ...options });
}

const plain = (value: unknown) => JSON.parse(JSON.stringify(value));

class Device extends Page {
  leave = () => {};
  readonly reports: unknown[];

  constructor(id: string, { follows = true, backend = route(), limit = 100, initial = [] as UIMessage[], deleteRemoved = false } = {}) {
    const reports: unknown[] = [];
    const onError = (error: unknown) => reports.push(error);
    const transport = new PilotfishChatTransport({ api: "http://localhost/chat", fetch: backend, persona: page, limit, deleteRemoved, onError });
    super({ id, transport, messages: initial });
    this.reports = reports;
    if (follows) this.leave = transport.follow(this);
    devices.push(this);
  }

  get texts(): string {
    const parts = this.messages.flatMap((message) => message.parts);
    return parts.flatMap((part) => ("text" in part ? part.text : isToolUIPart(part) ? part.state : [])).join("|");
  }

  async shows(texts: string, status = "ready") {
    const deadline = Date.now() + 60_000;
    while ((this.texts !== texts || this.status !== status) && Date.now() < deadline) await setTimeout(5);
    assert.deepEqual([this.texts, this.status], [texts, status]);
  }
}

test("the prompt has the character, other chats and the page's tool calls", async () => {
  await persona.setCharacter({ prompt: "You are Sage." });
  await persona.addMessage("una/earlier", "una", "My heron is called Pim.");
  const backend = route({
    generate: async ({ prompt, abortSignal }) => streamText({ model, tools, ...(await prompt({ instructions: "Be kind." })), abortSignal }).toUIMessageStream(),
  });
  const phone = new Device("una/prompted", { follows: false, backend });
  scripts.push([calls("research")], says("Pim"));
  for (const text of ["Look up my heron", "What is my heron called?"]) {
    await phone.sendMessage({ text });
    const [system, ...messages] = model.doStreamCalls.at(-1)!.prompt;
    assert.equal(system.content, "Be kind.\n\nYou are Sage.");
    assert.match(JSON.stringify(messages.at(-1)), /User: My heron is called Pim/);
  }
  assert.deepEqual(model.doStreamCalls.at(-1)!.prompt.map(({ role }) => role), ["system", "user", "assistant", "tool", "user"]);
  assert.match(JSON.stringify((await persona.history("una/prompted")).at(-1)?.metadata), /una\/earlier/);
});

test("regenerating and editing reach a second device", async () => {
  const phone = new Device("una/edits", { follows: false });
  const laptop = new Device("una/edits");
  scripts.push(says("One"), says("Two"), says("Three"), says("Four"));
  await phone.sendMessage({ text: "Count" });
  await phone.regenerate();
  await phone.sendMessage({ text: "More" });
  await laptop.shows("Count|Two|More|Three");
  assert.deepEqual((await persona.history("una/edits"))[1].alternatives?.map(({ content }) => content), ["One", "Two"]);
  await phone.sendMessage({ text: "Sing", messageId: phone.messages[0].id });
  await laptop.shows("Sing|Four");
  await phone.regenerate();
  assert.equal(phone.status, "error");
  await new Device("una/edits").shows("Sing|Four");
});

test("a reply outlasts its page, resumes with its reasoning, and stops from another device", async () => {
  let resume = (_: object) => {};
  const thinks = says("Hmm").map((chunk) => ({ ...chunk, type: chunk.type.replace("text", "reasoning") }));
  scripts.push([...thinks, ...says("Once 🐉").slice(0, 2), new Promise<object>((resolve) => (resume = resolve)), new Promise(() => {})]);
  const phone = new Device("una/live");
  void phone.sendMessage({ text: "A story" });
  await phone.shows("A story|Hmm|Once 🐉", "streaming");
  void phone.stop(); // as `useChat` does when it unmounts
  phone.leave();
  const laptop = new Device("una/live");
  await laptop.shows("A story|Hmm|Once 🐉", "streaming");
  resume(says(" upon")[1]);
  await laptop.shows("A story|Hmm|Once 🐉 upon", "streaming");
  const aborted = new Promise((resolve) => model.doStreamCalls.at(-1)?.abortSignal?.addEventListener("abort", resolve));
  await laptop.stop();
  await aborted;
  assert.equal((await persona.history("una/live"))[1].status, "stopped");
  await new Device("una/live").shows("A story|Hmm|Once 🐉 upon");
});

test("an approval continues the same reply, once", async () => {
  const [phone, stale] = [1, 2].map(() => new Device("una/shop", { follows: false }));
  scripts.push([calls("buy")], says("Bought"), says("Welcome"));
  await phone.sendMessage({ text: "Buy rope" });
  await phone.addToolApprovalResponse({ id: phone.messages[1].parts.find(isToolUIPart)!.approval!.id, approved: true });
  stale.messages = structuredClone(phone.messages);
  await phone.sendMessage();
  await stale.sendMessage();
  assert.deepEqual([purchases, stale.status], [1, "error"]);
  await phone.sendMessage({ text: "Thanks" });
  assert.match(JSON.stringify(model.doStreamCalls.at(-1)?.prompt), /receipt 1/);
  const laptop = new Device("una/shop");
  await laptop.shows("Buy rope|output-available|Bought|Thanks|Welcome");
  assert.deepEqual(plain(laptop.messages), plain(phone.messages));
});

test("a stop counts although the next request follows at once", async () => {
  const endless = (text: string) => [...says(text).slice(0, 2), new Promise(() => {})];
  const phone = new Device("una/hasty");
  const silent = [{ type: "reasoning-start", id: "r" }, new Promise(() => {})];
  scripts.push(endless("Long"), endless("Longer"), silent, says("Short"));
  void phone.sendMessage({ text: "A story" });
  await phone.shows("A story|Long", "streaming");
  void phone.stop();
  void phone.regenerate();
  await new Device("una/hasty").shows("A story|Longer", "streaming"); // so the agent has the text
  await phone.stop();
  void phone.sendMessage({ text: "Again" });
  await phone.shows("A story|Longer|Again|", "streaming");
  await phone.stop();
  await phone.sendMessage({ text: "A short one" });
  const history = await persona.history("una/hasty");
  assert.deepEqual(history[1].alternatives?.map(({ status }) => status), ["stopped", "stopped"]);
  assert.deepEqual(history.slice(3).map(({ content, status }) => status ?? content), ["stopped", "A short one", "Short"]);
  const prompt = model.doStreamCalls.at(-1)?.prompt.map(({ content }) => (content[0] as { text: string }).text);
  assert.deepEqual(prompt, ["A story", "Longer", "Again", "A short one"]);
});

test("a tool's progress reports do not fill the reply", async () => {
  const phone = new Device("una/research", { follows: false });
  scripts.push([calls("research")]);
  await phone.sendMessage({ text: "Find out" });
  const [, reply] = await persona.history("una/research");
  assert.equal(reply.status, undefined);
  assert.ok(JSON.stringify(reply).length < 300_000);
  assert.deepEqual(plain(await toUIMessage(persona, reply)), plain(phone.messages[1]));
});

test("replaced data and metadata reach other devices, and only their last state counts", async () => {
  let resume = (_: object) => {};
  const pause = new Promise<object>((resolve) => (resume = resolve));
  const draft = (data: string) => ({ type: "data-draft", id: "d", data });
  const metadata = (messageMetadata: object) => ({ type: "message-metadata", messageMetadata });
  const updates = Array.from({ length: 300 }, (_, n) => [draft("x".repeat(n * 60)), metadata({ usage: { n } }), metadata({ usage: { n: -n, m: n } })]);
  const ending = [metadata({ usage: { n: 7 }, late: 1 }), { type: "finish", messageMetadata: { late: 2 } }];
  const backend = sending([draft("first"), draft("second"), pause, ...says("Done"), ...updates.flat(), ...ending]);
  const phone = new Device("una/drafts", { follows: false, backend });
  const laptop = new Device("una/drafts");
  const sent = phone.sendMessage({ text: "Write" });
  while (!JSON.stringify(laptop.messages).includes("second")) await setTimeout(5);
  resume({ type: "data-draft", data: "without an ID" });
  await sent;
  const [, reply] = await persona.history("una/drafts");
  assert.ok(JSON.stringify(reply).length < 330_000);
  assert.deepEqual(plain(await toUIMessage(persona, reply)), plain(phone.messages[1]));
});

test("chunks of later versions of the AI SDK do not cut a reply", async () => {
  const unknown = [{ type: "reasoning-file", url: "data:," }, { type: "text-summary" }, { type: "custom", kind: "a.b" }];
  const [start, delta, end] = says("Go");
  const backend = sending([...unknown, { type: "finish-step" }, start, delta, { type: "finish-step" }, delta, end, ...says("north")]);
  const body = JSON.stringify({ id: "una/later", message: { id: "q", role: "user", parts: [{ type: "text", text: "Where?" }] } });
  await (await backend("http://localhost/chat", { method: "POST", body })).text();
  await new Device("una/later").shows("Where?|GoGo|north");
});

const image = (bytes: number) => ({ type: "file" as const, mediaType: "image/png", url: `data:image/png;base64,${Buffer.alloc(bytes, 7).toString("base64")}` });
const urlsIn = (device: Device) => device.messages.flatMap(({ parts }) => parts.flatMap((part) => (part.type === "file" ? part.url : [])));

test("large files go to the application's storage", async () => {
  const storeFile = async (file: File) => `https://files.test/${file.name}/${file.size}/${file.type}`;
  const phone = new Device("una/photos", { follows: false, backend: sending([image(3e6), ...says("Drawn")], { storeFile }) });
  await phone.sendMessage({ text: "Copy", files: [{ ...image(9e5), filename: "cat.png" }, image(3)] });
  const laptop = new Device("una/photos");
  await laptop.shows("Copy|Drawn");
  assert.deepEqual(urlsIn(laptop), ["https://files.test/cat.png/900000/image/png", image(3).url, "https://files.test//3000000/image/png"]);
});

test("without storage, only the files that do not fit are left out", async () => {
  const errors: unknown[] = [];
  const prompts: UIMessage[][] = [];
  const chunks = [...says("Drawn").slice(0, 2), image(3e6), image(1e5), ...says(" twice").slice(1)] as UIMessageChunk[];
  const generate: RespondOptions["generate"] = ({ messages }) => (prompts.push(messages), simulateReadableStream({ chunks }));
  const phone = new Device("una/heavy", { follows: false, backend: route({ generate, onError: (error) => errors.push(error) }) });
  await phone.sendMessage({ text: "Copy", files: [image(1e5), { ...image(9e5), filename: "cat.png" }] });
  assert.deepEqual(plain(prompts), plain([phone.messages.slice(0, 1)]));
  const laptop = new Device("una/heavy");
  await laptop.shows("[cat.png was too large to keep]|Copy|Drawn twice|[image/png was too large to keep]");
  assert.deepEqual(urlsIn(laptop), [image(1e5).url, image(1e5).url]);
  assert.deepEqual(errors.map((error) => String(error).includes("storeFile")), [true, true]);
});

test("a continued reply's estimate counts only its new text", async () => {
  const first = await persona.streamMessage("una/continued", "sage", { user: "una" });
  first.write("word".repeat(100));
  await first.finish();
  const second = await persona.continueMessage("una/continued", first.id);
  second.prompt = (await persona.context("una", "Go on")).prompt;
  second.write("more".repeat(5));
  await second.finish();
  const { usage } = (await persona.message("una/continued", first.id))!.metadata as { usage: { completion_tokens: number } };
  assert.equal(usage.completion_tokens, 5);
});

test("a turn fetches only its changes, and older pages stay", async (context) => {
  const old = Array.from({ length: 6 }, (_, n) => ({ id: `m${n}`, author: n % 2 ? "sage" : "una", content: `${n}`, time: n }));
  await persona.importMessages("una/long", old, { user: "una" });
  const phone = new Device("una/long", { limit: 4 });
  await phone.shows("2|3|4|5");
  const older = await Promise.all((await page.history("una/long", { before: "m2" })).map((message) => toUIMessage(page, message)));
  phone.setMessages((shown) => [...older, ...shown]);
  const unchanged = phone.messages.at(-1);
  const history = context.mock.method(page, "history");
  scripts.push(says("Seven"), says("Eight"));
  await phone.sendMessage({ text: "Six" });
  await persona.editMessage("una/long", "m1", { content: "One" });
  await persona.deleteMessage("una/long", "m0");
  await phone.shows("One|2|3|4|5|Six|Seven");
  assert.equal(phone.messages[4], unchanged);
  assert.ok(history.mock.calls.every(({ arguments: [, options] }) => options?.limit === 1));
  await phone.sendMessage({ text: "Edited", messageId: phone.messages[5].id });
  await persona.editMessage("una/long", "m5", { content: "Five" });
  await phone.shows("One|2|3|4|Five|Edited|Eight");
  await persona.deleteConversation("una/long");
  await phone.shows("");
});

test("a greeting survives, reaches the model and can be regenerated", async () => {
  const initial: UIMessage[] = [{ id: "hello", role: "assistant", parts: [{ type: "text", text: "Welcome" }] }];
  const prompts: string[][] = [];
  const generate: RespondOptions["generate"] = ({ messages }) => {
    prompts.push(messages.map(({ id }) => id));
    return simulateReadableStream({ chunks: says(`Reply ${prompts.length}`) as UIMessageChunk[] });
  };
  const phone = new Device("una/greeted", { initial, backend: route({ generate, initialMessages: initial }) });
  await phone.regenerate();
  await phone.sendMessage({ id: "q", parts: [{ type: "text", text: "Hi" }] });
  const laptop = new Device("una/greeted", { initial });
  await laptop.shows("Reply 1|Hi|Reply 2");
  await phone.regenerate({ messageId: "hello" });
  await laptop.shows("Reply 3");
  await persona.editMessage("una/greeted", "hello", { selected: "hello" });
  await phone.shows("Welcome");
  assert.deepEqual(prompts, [[], ["hello", "q"], []]);

  const unstored = new Device("una/ungreeted", { initial });
  await persona.addMessage("una/ungreeted", "una", "From afar");
  await unstored.shows("Welcome|From afar");
});

test("a user who returns after an erasure is greeted in the same chat", async () => {
  const initial: UIMessage[] = [{ id: "hello", role: "assistant", parts: [{ type: "text", text: "Welcome" }] }];
  const generate = () => simulateReadableStream({ chunks: says("Hello again") as UIMessageChunk[] });
  await persona.addMessage("vic/main", "vic", "I live on Elm Street");
  await sidecar.documents.erase("vic");
  const message = { id: "q", role: "user", parts: [{ type: "text", text: "I am back" }] };
  const request = new Request("http://127.0.0.1/chat", { method: "POST", body: JSON.stringify({ id: "vic/main", trigger: "submit-message", message }) });
  await (await respond(request, { persona, user: "vic", generate, initialMessages: initial })).text();
  assert.deepEqual((await persona.history("vic/main")).map(({ content }) => content), ["Welcome", "I am back", "Hello again"]);
});

test("a failed message or edit is delivered later, unless the backend has refused it", async () => {
  const statuses = [503, undefined, 429];
  const backend: typeof fetch = async (url, init) => {
    const status = statuses.shift();
    return status ? new Response("No", { status }) : sending(says("Yes"))(url, init);
  };
  const phone = new Device("una/tunnel", { backend });
  await phone.sendMessage({ text: "Delayed" });
  await persona.addMessage("una/tunnel", "una", "From afar");
  await phone.shows("From afar|Delayed", "error");
  await phone.sendMessage({ text: "Rude" });
  await phone.sendMessage({ text: "There?" });
  await phone.shows("From afar|Delayed|There?|Yes");
  statuses.push(503);
  await phone.sendMessage({ text: "Edited", messageId: phone.messages[1].id });
  await phone.regenerate();
  await new Device("una/tunnel").shows("From afar|Edited|Yes");
});

test("a route that checks `message` also checks a delayed one, whose refusal does not block the chat", async () => {
  for (const status of [422, 500, 200]) {
    let isOffline = true;
    const backend: typeof fetch = async (url, init) => {
      if (isOffline) throw new TypeError("fetch failed");
      const { message } = JSON.parse(String(init?.body));
      return message.parts[0].text === "Rude" ? new Response("", { status }) : sending(says("Yes"))(url, init);
    };
    const phone = new Device(`una/moderated${status}`, { backend });
    for (const text of ["Kind", "Rude"]) await phone.sendMessage({ text });
    isOffline = false;
    await phone.sendMessage({ text: "There?" });
    for (const device of [phone, new Device(phone.id)]) await device.shows("Kind|There?|Yes");
  }
});

/** A page with a greeting and two exchanges. */
async function filledPage(name: string, deleteRemoved = true): Promise<Device> {
  const messages = [0, 1, 2, 3, 4].map((n) => ({ id: `m${n}`, author: n % 2 ? "una" : "sage", content: `${n}`, time: n }));
  await persona.importMessages(`una/${name}`, messages, { user: "una" });
  const phone = new Device(`una/${name}`, { backend: sending(says("Yes")), deleteRemoved });
  await phone.shows("0|1|2|3|4");
  return phone;
}

test("a removed message is deleted with the next request, unless the page has put it back", async () => {
  const phone = await filledPage("removed");
  const restored = phone.messages[4];
  phone.setMessages((shown) => shown.filter(({ id }) => id !== "m2" && id !== "m4"));
  await persona.editMessage(phone.id, "m0", { content: "Zero" });
  await phone.shows("Zero|1|3");
  phone.setMessages((shown) => [...shown, restored]);
  await phone.sendMessage({ text: "Next" });
  await new Device(phone.id).shows("Zero|1|3|4|Next|Yes");
  assert.deepEqual(phone.reports, []);
});

test("by default, a removed message and an added one are reported, and the stored chat stays", async () => {
  const phone = await filledPage("default", false);
  const note: UIMessage = { id: "note", role: "assistant", parts: [{ type: "text", text: "Note" }] };
  phone.setMessages((shown) => [...shown.filter(({ id }) => id !== "m2"), note]);
  await phone.sendMessage({ text: "Next" });
  await phone.shows("0|1|2|3|4|Next|Yes");
  assert.match(String(phone.reports), /removed 1 .*deleteMessage.*note .*addMessage/);
});

test("clearing, trimming or refilling the page deletes nothing", async () => {
  const updates: Record<string, (shown: UIMessage[]) => UIMessage[]> = {
    cleared: () => [],
    reset: (shown) => shown.slice(0, 1),
    trimmed: (shown) => shown.slice(-2),
    cached: (shown) => plain(shown.slice(0, 3)),
  };
  for (const [name, update] of Object.entries(updates)) {
    const phone = await filledPage(name);
    phone.setMessages(update);
    await phone.sendMessage({ text: "Next" });
    await phone.shows("0|1|2|3|4|Next|Yes");
    assert.match(String(phone.reports), /deleteMessage/);
  }
});

test("a question that is rewritten and regenerated starts a branch, and other rewrites are reported", async () => {
  const phone = await filledPage("rewritten");
  phone.setMessages((shown) => shown.slice(0, 2).map((message) => ({ ...message, parts: [{ type: "text", text: "New" }] })));
  await phone.regenerate();
  await phone.shows("0|New|Yes");
  assert.match(String(phone.reports), /m0.*editMessage/);
  await persona.editMessage(phone.id, "m1", { selected: "m1" });
  await phone.shows("0|1|2|3|4");
});

test("a stopped reply takes the outputs of the page's tools, but not of the server's", async () => {
  const call = (toolName: string) => ({ type: "tool-input-available", toolCallId: toolName, toolName, input: {} });
  const cutOff = ["locate", "research", "unknown"];
  const chunks: object[] = [call("ask"), { type: "finish-step" }, ...cutOff.map(call), new Promise(() => {})];
  const errors: unknown[] = [];
  const backend = sending(chunks, { tools: { ...tools, locate: { inputSchema } }, onError: (error) => errors.push(error) });
  const phone = new Device("una/cut", { backend });
  const laptop = new Device(phone.id);
  void phone.sendMessage({ text: "Go" });
  for (const device of [phone, laptop]) await device.shows(`Go${"|input-available".repeat(4)}`, "streaming");
  await phone.stop();
  for (const tool of ["ask", ...cutOff]) await phone.addToolOutput({ tool, toolCallId: tool, output: 1 });
  chunks.splice(0, Infinity, ...says("Yes"));
  await phone.sendMessage({ text: "Next" });
  await laptop.shows("Go|output-available|output-available|input-available|input-available|Next|Yes");
  assert.equal((await persona.history(phone.id))[1].status, "stopped");
  assert.equal(errors.length, 2);
});

test("an approval in an earlier reply runs its tool, and the prompt has the later messages", async () => {
  const phone = new Device("una/late");
  scripts.push([calls("buy")], says("Nine gold"), says("Bought"));
  for (const text of ["Buy rope", "How much?"]) await phone.sendMessage({ text });
  await phone.addToolApprovalResponse({ id: phone.messages[1].parts.find(isToolUIPart)!.approval!.id, approved: true });
  await phone.sendMessage();
  assert.match(JSON.stringify(model.doStreamCalls.at(-1)?.prompt), /How much.*Nine gold.*Buy rope.*receipt/);
  await new Device(phone.id).shows("Buy rope|output-available|Bought|How much?|Nine gold");
});

test("of two pages that continue a reply, the second catches up", async () => {
  const phone = new Device("una/race");
  const backend: typeof fetch = async (url, init) => {
    await phone.sendMessage();
    await new Device(phone.id).shows("Sing|La|Lo");
    return route()(url, init);
  };
  const laptop = new Device(phone.id, { backend });
  scripts.push(says("La"), says("Lo"));
  await phone.sendMessage({ text: "Sing" });
  await laptop.shows("Sing|La");
  await laptop.sendMessage();
  assert.match(String(laptop.error), /another device/);
  await laptop.shows("Sing|La|Lo", "error");
});

test("other writers' replies are shown", async () => {
  const writer = await persona.streamMessage("una/plain", "sage");
  writer.write("Rolling");
  writer.writePart({ type: "tool_call", id: "1", name: "roll", input: {} });
  writer.writePart({ type: "tool_result", id: "1", output: 4 });
  writer.write("Four");
  await writer.finish();
  await new Device("una/plain").shows("Rolling|output-available|Four");
});

test("another user's chat and a system message are refused", async () => {
  const message = (role: string) => ({ id: "m", role, parts: [{ type: "text", text: "Hi" }] });
  async function status(id: string, role: string) {
    const body = JSON.stringify({ id, message: message(role) });
    return (await route()("http://localhost/chat", { method: "POST", body })).status;
  }
  assert.deepEqual([await status("unas/1", "user"), await status("una/1", "system"), await status("una/1", "assistant")], [403, 400, 404]);
  assert.deepEqual(await persona.history("una/1"), []);
});
