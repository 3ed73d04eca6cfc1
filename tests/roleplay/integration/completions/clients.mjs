// Plays the scene of clients.py through a Node.js client: `node clients.mjs NAME BASE_URL KEY MODEL`.
import { z } from "zod";

const [name, base, apiKey, model] = process.argv.slice(2);
const [FACT, ROLL, QUESTION] = ["My sister is called Liv.", "Roll a die.", "What is my sister called?"];
const SCHEMA = { type: "object", properties: { sides: { type: "integer" } }, required: ["sides"] };
const SIDES = z.object({ sides: z.number() });
const roll = ({ sides }) => String(sides - 2);
const user = (content) => ({ role: "user", content });
const joined = async (pieces) => (await Array.fromAsync(pieces)).join("");

async function openai() {
  const { default: OpenAI } = await import("openai");
  const client = new OpenAI({ baseURL: `${base}/v1`, apiKey });
  const { id: conversation } = await client.conversations.create();
  const options = { model, conversation, tools: [{ type: "function", name: "roll", parameters: SCHEMA }] };
  let first = "";
  await client.responses
    .stream({ ...options, input: FACT })
    .on("response.output_text.delta", ({ delta }) => (first += delta))
    .finalResponse();
  const call = (await client.responses.stream({ ...options, input: ROLL }).finalResponse()).output.at(-1);
  const result = { type: "function_call_output", call_id: call.call_id, output: roll(JSON.parse(call.arguments)) };
  const rolled = await client.responses.create({ ...options, input: [result] });
  return [first, rolled.output_text, (await client.responses.create({ model, input: QUESTION })).output_text];
}

async function agents() {
  Object.assign(process.env, { OPENAI_BASE_URL: `${base}/v1`, OPENAI_API_KEY: apiKey });
  const { Agent, run, tool } = await import("@openai/agents");
  const tools = [tool({ name: "roll", description: "Roll a die.", parameters: SIDES, execute: roll })];
  const agent = new Agent({ name: "Mira", instructions: "Be kind.", model, tools });
  const streamed = await run(agent, FACT, { stream: true });
  const first = await joined(streamed.toTextStream());
  await streamed.completed;
  const rolled = await run(agent, ROLL, { previousResponseId: streamed.lastResponseId });
  return [first, rolled.finalOutput, (await run(agent, QUESTION)).finalOutput];
}

async function anthropic() {
  const { default: Anthropic } = await import("@anthropic-ai/sdk");
  const client = new Anthropic({ baseURL: base, apiKey });
  const options = { model, max_tokens: 2000, thinking: { type: "adaptive" }, tools: [{ name: "roll", input_schema: SCHEMA }] };
  const messages = [user(FACT)];
  let first = "";
  const streamed = client.messages.stream({ ...options, messages }).on("text", (text) => (first += text));
  messages.push({ role: "assistant", content: (await streamed.finalMessage()).content }, user(ROLL));
  const { content } = await client.messages.create({ ...options, messages });
  const call = content.at(-1);
  messages.push({ role: "assistant", content }, user([{ type: "tool_result", tool_use_id: call.id, content: roll(call.input) }]));
  const rolled = await client.messages.create({ ...options, messages });
  const answered = await client.messages.create({ ...options, messages: [user(QUESTION)] });
  return [first, rolled.content.at(-1).text, answered.content.at(-1).text];
}

async function aiSdk(module, factory) {
  const { generateText, stepCountIs, streamText, tool } = await import("ai");
  const provider = (await import(module))[factory]({ baseURL: `${base}/v1`, apiKey });
  const options = { model: provider(model), tools: { roll: tool({ inputSchema: SIDES, execute: roll }) }, stopWhen: stepCountIs(2) };
  const streamed = streamText({ ...options, prompt: FACT });
  const first = await joined(streamed.textStream);
  const rolled = streamText({ ...options, messages: [user(FACT), ...(await streamed.response).messages, user(ROLL)] });
  return [first, await rolled.text, (await generateText({ ...options, prompt: QUESTION })).text];
}

const clients = {
  openai,
  agents,
  anthropic,
  "ai-openai": () => aiSdk("@ai-sdk/openai", "createOpenAI"),
  "ai-anthropic": () => aiSdk("@ai-sdk/anthropic", "createAnthropic"),
};
globalThis.AI_SDK_LOG_WARNINGS = false;
console.log(JSON.stringify(await clients[name]()));
