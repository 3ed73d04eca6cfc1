// Takes two turns through the Vercel adapter. The first has a picture and an address to mask, and uses up the user's plan.
import assert from "node:assert/strict";
import { streamText } from "ai";
import { MockLanguageModelV3 } from "ai/test";
import { Sidecar } from "pilotfish-sdk";
import { respond } from "pilotfish-sdk/ai";

const sidecar = new Sidecar({ timeout_s: 60 });
const user = process.env.CHAT_USER;
const chunks = [
  { type: "text-start", id: "t" },
  { type: "text-delta", id: "t", delta: "Aye." },
  { type: "text-end", id: "t" },
  { type: "finish", finishReason: { unified: "stop" }, usage: { inputTokens: { total: 200 }, outputTokens: { total: 20 } } },
];
const model = new MockLanguageModelV3({ modelId: "small", doStream: async () => ({ stream: ReadableStream.from(chunks) }) });

async function generate({ prompt, abortSignal }) {
  const result = streamText({ model, ...(await prompt()), abortSignal });
  return result.toUIMessageStream({
    messageMetadata: ({ part }) => (part.type === "finish" ? { usage: part.totalUsage, model: model.modelId } : undefined),
  });
}

async function send(...parts) {
  const body = JSON.stringify({ id: `${user}/inn`, trigger: "submit-message", message: { id: crypto.randomUUID(), role: "user", parts } });
  const request = new Request("http://app/", { method: "POST", body });
  const response = await respond(request, { persona: sidecar.persona("mira"), user, generate, plan: "100/month" });
  await response.text();
  return response.status;
}

const picture = { type: "file", mediaType: "image/png", url: "data:image/png;base64,AAAA" };
assert.equal(await send({ type: "text", text: "I am ann@example.com" }, picture), 200);
const asked = model.doStreamCalls[0].prompt.at(-1).content;
assert.deepEqual(asked.map((part) => part.text ?? part.type), ["I am [email]", "file"]);

let rows = [];
for (const deadline = Date.now() + 60_000; !rows.length && Date.now() < deadline; ) rows = await sidecar.usage(user);
assert.deepEqual(rows.map((row) => [row.model, row.input_tokens, row.output_tokens]), [["small", 200, 20]]);
assert.equal(await send({ type: "text", text: "Go on" }), 429);
await sidecar.close();
