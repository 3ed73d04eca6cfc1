"""A loop that writes each document of a scan or query meets it once."""

import asyncio

from pilotfish import AsyncSidecar, Update
from tests.harness.documents.regions import DocumentRegions

PLAYERS = [f"player-{number}" for number in range(7)]


async def reward_each(documents, listing):
    rewarded = []
    async for player in listing:
        assert player.id not in rewarded
        rewarded.append(player.id)
        await documents.document("players", player.id).update(Update().increment("gold", 100))
    return sorted(rewarded)


def test_each_document_is_yielded_once(tmp_path, monkeypatch):
    monkeypatch.setattr("pilotfish.documents.PAGE", 3)
    monkeypatch.setattr("pilotfish.documents.SCAN_PAGE", 3)

    async def play(address):
        async with AsyncSidecar(address, timeout_s=30) as sidecar:
            documents = sidecar.documents
            for name in PLAYERS:
                await documents.document("players", name).put({"gold": 0})
            assert await reward_each(documents, documents.scan("players")) == PLAYERS
            assert await reward_each(documents, documents.query("players", order_by="gold")) == PLAYERS
            assert await reward_each(documents, documents.query("players", order_by="gold", limit=5)) == PLAYERS[:5]

    with DocumentRegions(tmp_path, "eu", documents={"collections": {"players": {"indexes": ["gold"]}}}) as regions:
        asyncio.run(play(regions.api("eu")))
