// Takes the turn on each line of its input, through the SDK or the Vercel adapter, and prints its prompt.
import { createInterface } from "node:readline";
import { Sidecar } from "pilotfish-sdk";
import { respond } from "pilotfish-sdk/ai";

const sidecar = new Sidecar({ timeout_s: 60 });

async function bySdk({ persona, user, question, reply, regenerate }) {
  const turn = await sidecar.persona(persona).turn(user, question, { conversation: `${user}/inn`, regenerate });
  turn.reply.write(reply);
  await turn.reply.finish();
  return turn.messages;
}

async function byAdapter({ persona, user, question, reply }) {
  let sent;
  async function generate({ prompt }) {
    sent = await prompt();
    return ReadableStream.from([{ type: "text-start", id: "t" }, { type: "text-delta", id: "t", delta: reply }, { type: "text-end", id: "t" }]);
  }
  const message = { id: crypto.randomUUID(), role: "user", parts: [{ type: "text", text: question }] };
  const body = JSON.stringify({ id: `${user}/inn`, trigger: "submit-message", message });
  const response = await respond(new Request("http://app/", { method: "POST", body }), { persona: sidecar.persona(persona), user, generate });
  await response.text();
  return [{ role: "system", content: sent.system }, ...sent.messages];
}

for await (const line of createInterface({ input: process.stdin })) {
  const turn = JSON.parse(line);
  console.log(JSON.stringify(await (turn.uses_adapter ? byAdapter : bySdk)(turn)));
}
await sidecar.close();
