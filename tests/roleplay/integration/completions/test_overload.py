"""An owner whose turns pile up turns further ones away, and then recovers."""

import asyncio

import httpx
import pytest

from tests.harness.completions import ScriptedModel
from tests.harness.documents.regions import DocumentRegions
from tests.harness.embeddings import EmbeddingServer


async def ask(http, user, text):
    body = {"model": "mira", "user": user, "messages": [{"role": "user", "content": text}]}
    return await http.post("/v1/chat/completions", json=body)


async def flood_until_shed(http):
    """Copies of a request wait for the first one, which waits for the embedding server."""
    shed = []

    async def send():
        response = await ask(http, "flood", "Hello")
        if response.headers.get("Pilotfish-Shed") == "storage":
            shed.append(response)

    requests = []
    while not shed:
        requests += [asyncio.create_task(send()) for _ in range(4)]
        await asyncio.sleep(0.1)
    for request in requests:
        request.cancel()
    await asyncio.gather(*requests, return_exceptions=True)
    return shed[0]


@pytest.mark.slow
@pytest.mark.parametrize(("agents", "require_storage"), [(["eu"], False), (["eu", "eu-client"], True)])
def test_an_overload_is_reported_and_ends(tmp_path, agents, require_storage):
    async def overload(address):
        options = {"base_url": f"http://{address}", "timeout": None, "limits": httpx.Limits(), "trust_env": False}
        async with asyncio.timeout(120), httpx.AsyncClient(**options) as http:
            assert "Pilotfish-Shed" not in (await ask(http, "ann", "My sister is called Liv.")).headers
            while "My sister is called Liv." not in embedder.texts:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
            embedder.is_responding.clear()
            shed = await flood_until_shed(http)
            embedder.is_responding.set()
            while "Pilotfish-Shed" in (later := await ask(http, "ann", "Who is my sister?")).headers:  # noqa: ASYNC110
                await asyncio.sleep(0.5)
            return shed, later

    with ScriptedModel() as model, EmbeddingServer() as embedder:
        sections = embedder.added_to({**model.sections(mira={}), "api": {"timeout": "60s"}})
        sections["completions"]["require_storage"] = require_storage
        with DocumentRegions(tmp_path, *agents, **sections) as regions:
            shed, later = asyncio.run(overload(regions.agents[agents[-1]].addresses["api"][0]))
            assert regions.agents["eu"].metric("pilotfish_chat_shed_turns_total", work="storage") > 0
    if require_storage:
        assert (shed.status_code, shed.headers["Retry-After"], shed.json()["error"]["code"]) == (429, "2", "overloaded")
    else:
        assert (shed.status_code, shed.headers["Pilotfish-Stored"]) == (200, "false; reason=overloaded")
    assert later.headers["Pilotfish-Stored"] == "true"
