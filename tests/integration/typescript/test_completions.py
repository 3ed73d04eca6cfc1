"""The TypeScript SDK's part in serving personas as models."""

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel
from tests.integration.typescript.test_typescript_sdk import node

SCRIPT = """
    import assert from "node:assert/strict";
    import { Sidecar } from "pilotfish-sdk";
    const sidecar = new Sidecar({ timeout_s: 60 });
    const key = await sidecar.userToken("zoë 1", { conversations: { mira: "write" }, api_key: true });
    const body = JSON.stringify({ model: "mira", messages: [{ role: "user", content: "My sister is called Liv." }] });
    const headers = { Authorization: `Bearer ${key}` };
    const chat = () => fetch(`http://${process.env.BROWSER_LISTENER}/v1/chat/completions`, { method: "POST", headers, body });
    assert.equal((await chat()).status, 200);
    await sidecar.revokeApiKeys("zoë 1");
    assert.equal((await chat()).status, 401);
    const { passages } = await sidecar.persona("mira").context("zoë 1", "Who is my sister?");
    assert.equal(passages[0].content, "My sister is called Liv.");
    const turn = await sidecar.persona("mira").turn("zoë 1", "Who is my sister?");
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


@pytest.mark.slow
def test_a_key_is_revoked_and_its_chat_stays_in_the_context(application, tmp_path):
    with ScriptedModel() as model, AgentProcess({**model.sections(), "documents": {"data": str(tmp_path)}}) as agent:
        addresses = {"PILOTFISH_API": agent.addresses["api"][0], "BROWSER_LISTENER": agent.addresses["rooms"][0]}
        node(application, "--input-type=module", "--eval", SCRIPT, **addresses)
