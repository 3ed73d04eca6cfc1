"""The TypeScript SDK's part in serving personas as models."""

import pytest

from tests.across.integration.typescript.test_typescript_sdk import node
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel

SCRIPT = """
    import assert from "node:assert/strict";
    import { Sidecar } from "pilotfish-sdk";
    const sidecar = new Sidecar({ timeout_s: 60 });
    const key = await sidecar.userToken("zoë 1", { conversations: { mira: "write" }, api_key: true });
    const body = JSON.stringify({ model: "mira", messages: [{ role: "user", content: "My sister is called Liv." }] });
    const headers = { Authorization: `Bearer ${key}` };
    const chat = () => fetch(`http://${process.env.BROWSER_LISTENER}/v1/chat/completions`, { method: "POST", headers, body });
    assert.equal((await chat()).status, 200);
    await assert.rejects(sidecar.revokeApiKeys("zoë/1"), { name: "InvalidRequest", code: "bad_request", message: /without a slash/ });
    await sidecar.revokeApiKeys("zoë 1");
    assert.equal((await chat()).status, 401);
    const { passages } = await sidecar.persona("mira").context("zoë 1", "Who is my sister?");
    assert.equal(passages[0].content, "My sister is called Liv.");
    const turn = await sidecar.persona("mira").turn("zoë 1", "Who is my sister?");
    assert.equal(turn.shed, undefined);
    turn.reply.write(turn.context.passages[0].content);
    await turn.reply.finish();
    const history = await sidecar.persona("mira").history(turn.conversation);
    assert.deepEqual(history.map(({ content }) => content), ["Who is my sister?", "My sister is called Liv."]);
    const tove = sidecar.persona("tove");
    await tove.setCharacter({ card: new TextEncoder().encode('{"name": "Tové"}'), user: "zoë 1" });
    assert.equal((await tove.character({ user: "zoë 1" })).card.name, "Tové");
    await tove.deleteCharacter({ user: "zoë 1" });
    assert.equal(await tove.character({ user: "zoë 1" }), null);
    await sidecar.close();
"""

ABORTED_TURN = """
    import assert from "node:assert/strict";
    import { setTimeout as sleep } from "node:timers/promises";
    import { Sidecar } from "pilotfish-sdk";
    const sidecar = new Sidecar({ timeout_s: 60 });
    const mira = sidecar.persona("mira");
    const endings = [
      async (reply) => assert.equal(await reply.interrupt(), "interrupted"),
      (reply) => assert.rejects(reply.finish(), { name: "AbortError" }),
      async (reply) => {
        await new Promise((resolve) => reply.signal.addEventListener("abort", resolve));
        assert.throws(() => reply.write("more"), { name: "AbortError" });
      },
    ];
    for (const end of endings) {
      const request = new AbortController();
      const earlier = await mira.history("ann/inn");
      const { reply, dropped } = await mira.turn("ann", "Sing", { conversation: "ann/inn", signal: request.signal });
      assert.deepEqual(dropped, earlier.map(({ id }) => id));
      for (const token of ["do ", "re ", "mi"]) {
        reply.write(token);
        await sleep(30);
      }
      request.abort();
      await end(reply);
      const { content, status } = await mira.message("ann/inn", reply.id);
      assert.deepEqual([content, status], ["do re mi", "interrupted"]);
    }
    await sidecar.close();
"""


def test_an_aborted_turn_keeps_the_tokens_that_only_its_writer_had(application, tmp_path):
    settings = {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(tmp_path)}, "chat": {"messages_max": 2}}
    with AgentProcess(settings) as agent:
        node(application, "--input-type=module", "--eval", ABORTED_TURN, PILOTFISH_API=agent.addresses["api"][0])


@pytest.mark.slow
def test_a_key_is_revoked_and_its_chat_stays_in_the_context(application, tmp_path):
    with ScriptedModel() as model, AgentProcess({**model.sections(), "documents": {"data": str(tmp_path)}}) as agent:
        addresses = {"PILOTFISH_API": agent.addresses["api"][0], "BROWSER_LISTENER": agent.addresses["rooms"][0]}
        node(application, "--input-type=module", "--eval", SCRIPT, **addresses)
