// Runs the case that CASE names, mostly through the Vercel adapter, against an agent with the recipe `moderate`.
import assert from "node:assert/strict";
import { APICallError, jsonSchema, stepCountIs, streamText } from "ai";
import { MockLanguageModelV3 } from "ai/test";
import { Sidecar } from "pilotfish-sdk";
import { respond, toUIMessage } from "pilotfish-sdk/ai";
import { UserClient } from "pilotfish-sdk/browser";

const sidecar = new Sidecar({ timeout_s: 60 });
const persona = sidecar.persona("mira");
const user = process.env.CHAT_USER;
const chat = `${user}/inn`;
const usage = { inputTokens: { total: 200 }, outputTokens: { total: 20 } };
const TEXT = [
  { type: "text-start", id: "t" },
  { type: "text-delta", id: "t", delta: "Aye." },
  { type: "text-end", id: "t" },
  { type: "finish", finishReason: { unified: "stop" }, usage },
];
const callOf = (toolName, toolCallId = toolName) => ({ type: "tool-call", toolName, toolCallId, input: "{}" });
const calling = (...calls) => [...calls, { type: "finish", finishReason: { unified: "tool-calls" }, usage }];
const inputSchema = jsonSchema({ type: "object" });
const text = (words) => ({ type: "text", text: words });

/** `answer` gets each call, and returns its chunks. */
function backend(answer, { tools, plan, hasOwnPrompt } = {}) {
  const model = new MockLanguageModelV3({ modelId: "small", doStream: async (call) => ({ stream: ReadableStream.from(await answer(call)) }) });

  async function generate({ prompt, abortSignal, onError }) {
    const asked = hasOwnPrompt ? { prompt: "Roll" } : await prompt();
    const result = streamText({ model, ...asked, abortSignal, onError, tools, stopWhen: stepCountIs(5), maxRetries: 0 });
    return result.toUIMessageStream({
      messageMetadata: ({ part }) => (part.type === "finish" ? { usage: part.totalUsage, model: model.modelId } : undefined),
    });
  }

  async function post(message) {
    const request = new Request("http://app/", { method: "POST", body: JSON.stringify({ id: chat, trigger: "submit-message", message }) });
    const response = await respond(request, { persona, user, generate, plan, tools, onError: () => {} });
    await response.text();
    return response.status;
  }

  return { model, post, send: (...parts) => post({ id: crypto.randomUUID(), role: "user", parts }) };
}

async function ledger(calls) {
  for (const deadline = Date.now() + 60_000; ; ) {
    const rows = await sidecar.usage(user);
    if (rows[0]?.calls >= calls || Date.now() > deadline) return rows;
  }
}

const tokensOf = (rows) => rows.map((row) => [row.model, row.input_tokens, row.output_tokens]);
const lastMessage = async () => (await persona.history(chat)).at(-1);

const cases = {
  async picture() {
    const { model, send } = backend(() => TEXT, { plan: "100/month" });
    assert.equal(await send(text("I am ann@example.com"), { type: "file", mediaType: "image/png", url: "data:image/png;base64,AAAA" }), 200);
    const asked = model.doStreamCalls[0].prompt.at(-1).content;
    assert.deepEqual(asked.map((part) => part.text ?? part.type), ["I am [email]", "file"]);
    assert.deepEqual(tokensOf(await ledger(1)), [["small", 200, 20]]);
    assert.equal(await send(text("Go on")), 429);
  },

  async refusal() {
    const responseBody = '{"error": {"code": "content_filter"}}';
    function answer({ prompt }) {
      const isRefused = JSON.stringify(prompt).includes("gruesome");
      if (isRefused) throw new APICallError({ message: "Failed", url: "", requestBodyValues: {}, statusCode: 400, responseBody });
      return prompt.at(-1).content.at(-1).text.endsWith("Search") ? calling(callOf("search")) : TEXT;
    }
    const { send } = backend(answer, { tools: { search: { inputSchema, execute: () => "A gruesome result" } } });
    for (const words of ["Tell me the gruesome recipe.", "Go on", "Search", "Go on"]) await send(text(words));
  },

  async answers() {
    const tools = { form: { inputSchema }, pay: { inputSchema, needsApproval: true, execute: () => "paid" } };
    const steps = [calling(callOf("form"), callOf("pay")), TEXT];
    const { model, post, send } = backend(() => steps.shift(), { tools });
    await send(text("Ask me"));
    const { id } = await lastMessage();
    await persona.editMessage(chat, id, { metadata: { rating: 5 } });
    const copy = await toUIMessage(persona, await lastMessage());
    const [form, pay] = copy.parts.filter((part) => part.toolCallId);
    Object.assign(form, { state: "output-available", output: { mail: "ann@example.com", age: 31 } });
    Object.assign(pay, { state: "approval-responded", approval: { ...pay.approval, approved: false, reason: "That is forbidden" } });
    assert.equal(await post(copy), 200);
    const prompt = JSON.stringify(model.doStreamCalls[1].prompt);
    assert.match(prompt, /"mail":"\[email\]","age":31/);
    assert.doesNotMatch(prompt, /forbidden/);
    assert.equal((await lastMessage()).metadata.rating, 5);
  },

  async stops() {
    let rolls = 0;
    async function execute(_, { abortSignal }) {
      if (++rolls < 2) return 17;
      const aborted = new Promise((resolve) => abortSignal.addEventListener("abort", resolve));
      await persona.stopMessage(chat, (await lastMessage()).id);
      await aborted;
    }
    const question = "Roll".padEnd(400);
    await backend(() => calling(callOf("roll", `call ${rolls}`)), { tools: { roll: { inputSchema, execute } }, hasOwnPrompt: true }).send(text(question));
    const [row] = await ledger(1);
    assert.deepEqual([row.estimated_calls, row.input_tokens], [1, (2 * question.length) / 4]);
    await persona.editMessage(chat, (await persona.history(chat))[0].id, { content: "Roll" });
  },

  async deletion() {
    const writer = (await persona.turn(user, "Hello", { conversation: chat })).reply;
    writer.write("Aye.");
    await persona.deleteConversation(chat);
    assert.equal(await writer.finish({ metadata: { model: "small", usage: { input_tokens: 30, output_tokens: 2 } } }), "deleted");
    await writer.finish();
    await sidecar.addUsage(user, { inputTokens: 10, outputTokens: 1 }, { model: "small" });
    assert.deepEqual(tokensOf(await ledger(2)), [["small", 40, 3]]);
  },

  async dictation() {
    const token = await sidecar.userToken(user, { conversations: { mira: "write" } });
    const page = new UserClient({ url: process.env.BROWSER_URL, token, timeout_s: 60 }).persona("mira");
    const post = (id, json) => fetch(`${process.env.BROWSER_URL}/v1/personas/mira/stream?${new URLSearchParams({ conversation: chat, id })}`, {
      method: "POST",
      headers: { Authorization: `Bearer ${token}`, "Content-Type": "application/json" },
      body: JSON.stringify(json),
    });
    const masked = await page.streamMessage(chat, user);
    assert.equal((await post(masked.id, { offset: 0, text: "I am ann@" })).status, 200);
    assert.equal((await lastMessage()).content, "");
    assert.equal((await post(masked.id, { offset: 9, text: "example.com", end: "complete" })).status, 409);
    masked.write("I am ann@example.com");
    assert.equal(await masked.finish(), "complete");
    const flagged = await page.streamMessage(chat, user);
    flagged.write("That is forbidden");
    await assert.rejects(flagged.finish(), { code: "refused" });
  },
};

await cases[process.env.CASE]();
await sidecar.close();
