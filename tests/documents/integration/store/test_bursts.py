"""Bursts through a sidecar in the chart's layout end without a failure, a dropped message or a lost lock."""

import asyncio
import re
from pathlib import Path
from unittest.mock import Mock

import httpx
import pytest

import pilotfish.documents
from pilotfish import AsyncSidecar
from tests.harness.documents.chart_roles import Platform

pytestmark = pytest.mark.slow
LIMIT_MIB = 256
TEXT = "0123456789" * 50_000


class LimitedPlatform(Platform):
    def start(self, name, **options):
        return super().start(name, environ={"PILOTFISH_MEMORY_LIMIT": f"{LIMIT_MIB}MiB"}, **options)


@pytest.fixture(scope="module")
def platform(tmp_path_factory):
    with LimitedPlatform(tmp_path_factory.mktemp("bursts"), ["eu"], 1, relayed=False) as platform:
        yield platform


async def write_and_read_keys(client):
    await asyncio.gather(*(client.kv.put(f"large/{number % 2}", TEXT) for number in range(100)))
    pages = await asyncio.gather(*(client.kv.snapshot("large/") for _ in range(100)))
    assert {len(page.items) for page in pages} == {2}


async def write_and_read_documents(client):
    documents = [client.documents.document("worlds", f"w{number}") for number in range(250)]
    await asyncio.gather(*(document.put({"text": TEXT}) for document in documents))
    snapshots = await asyncio.gather(*(document.get() for document in documents))
    assert all(snapshot.value == {"text": TEXT} for snapshot in snapshots)


async def watch_a_large_value(client):
    watches = [client.kv.watch(key="watched") for _ in range(100)]
    for watch in watches:
        await watch.open()
    await client.kv.put("watched", TEXT)
    events = await asyncio.gather(*map(anext, watches))
    assert {event.item.value for event in events} == {TEXT.encode()}
    await asyncio.gather(*(watch.close() for watch in watches))


def peak_mib(agent):
    status = Path(f"/proc/{agent.process.pid}/status").read_text()
    peak_kib, files_kib = (int(re.search(rf"{name}:\s+(\d+)", status)[1]) for name in ("VmHWM", "RssFile"))
    return (peak_kib - files_kib) // 1024


@pytest.mark.parametrize("burst", [write_and_read_keys, write_and_read_documents, watch_a_large_value])
def test_a_burst_only_slows_its_sender(platform, burst):
    async def work():
        async with AsyncSidecar(platform.api("eu-client"), timeout_s=120) as client, client.lock("leader", ttl_s=30):
            await burst(client)

    asyncio.run(work())
    assert peak_mib(platform.agents["eu-client"]) < LIMIT_MIB
    for name in ("eu", "eu-client"):
        host, port = platform.agents[name].admin
        metrics = httpx.get(f"http://{host}:{port}/metrics", timeout=60, trust_env=False).text
        assert re.search(r'^pilotfish_consensus_peer_messages_lost_total{.*why="queue".*} 0(\.0)?$', metrics, re.MULTILINE)


def test_an_import_lets_the_event_loop_renew_leases_while_it_encodes(platform, monkeypatch):
    encoder = Mock(wraps=pilotfish.documents.json_body)
    monkeypatch.setattr(pilotfish.documents, "json_body", encoder)

    async def work():
        async with AsyncSidecar(platform.api("eu-client"), timeout_s=120) as client:
            writes = asyncio.gather(*(client.documents.document("paced", str(number)).put({"text": TEXT}) for number in range(20)))
            await asyncio.sleep(0)  # every write has started
            encoded_at_once = encoder.call_count
            await writes
            return encoded_at_once

    assert (asyncio.run(work()), encoder.call_count) == (3, 20)
