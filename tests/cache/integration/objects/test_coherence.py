"""Reads stay within their mode's staleness bound under link faults between agents and Redis, and the checker catches agents with a rule
disabled.
"""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.harness.agent import ROOT, AgentProcess
from tests.harness.net.slow_link import SlowLink
from tests.harness.objects.fleet import HORIZON_S, SEEDS, TTL_S, Load, broken, disturb, l2, objects
from tests.harness.objects.staleness import broken_sessions, invented_reads, stale_reads, unordered_writes
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import wait_until
from tests.simulators.history.operation import Operation

pytestmark = pytest.mark.xdist_group("objects coherence")
DURABLE = {"appendonly": "yes", "appendfsync": "always"}
"""Makes acknowledged writes survive a crash, because the agents are under test, not Redis."""


def bound_s(read: Operation) -> float:
    """The staleness bound of a read (docs/concepts/coherence.md)."""
    space, _ = read.key
    if space == "ttl":
        return TTL_S
    return 120.0 if read.args[0] == "stale" else HORIZON_S


def judged(history: list[Operation], bound: Any = bound_s) -> list[str]:
    """All violations, as text."""
    sessions = [one for one in history if one.key[0] == "ryw"]
    found = [*stale_reads(history, bound), *broken_sessions(sessions), *invented_reads(history), *unordered_writes(history)]
    return [repr(one) for one in found]


def is_meaningful(history: list[Operation]) -> bool:
    """Whether it has enough cache hits and writes to test anything. A busy machine takes longer to get there."""
    layers: dict[str, int] = {}
    for one in history:
        if one.name == "get" and one.output is not None:
            layers[one.args[0]] = layers.get(one.args[0], 0) + 1
    writes = sum(one.name == "put" and one.known for one in history)
    return layers.get("l1", 0) > 100 and layers.get("l2", 0) > 20 and writes > 50


@contextmanager
def fleet(server: Any, count: int = 3, environ: dict[str, str] | None = None) -> Iterator[tuple[list[AgentProcess], list[SlowLink]]]:
    """Agents, each with a link of its own to one server."""
    with ExitStack() as stack:
        links = [stack.enter_context(SlowLink((server.host, server.port))) for _ in range(count)]
        agents = [
            stack.enter_context(
                AgentProcess(
                    {
                        "agent": {"id": f"a{at}", "region": "eu"},
                        "api": {"listen": "127.0.0.1:0"},
                        "tiers": {"l2": l2(link.address)},
                        "objects": objects(),
                    },
                    environ=environ,
                )
            )
            for at, link in enumerate(links)
        ]
        yield agents, links


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_broken_links_and_server_death_keep_staleness_bounds(seed: int) -> None:
    random = Random(seed)
    with RedisServer(**DURABLE) as server, fleet(server) as (agents, links):
        with Load(agents, seed) as load:
            disturb(links, random, 4.0)
            server.pause()
            time.sleep(random.uniform(0.2, 0.6))
            server.resume()
            disturb(links, random, 1.0)
            server.kill()
            server.restart()
            disturb(links, random, 2.0)
            wait_until(lambda: is_meaningful(load.history), "cache hits and writes")
        assert judged(load.history) == []


SLOW = """
import asyncio
async def look(self, *arguments, look=reading.Reader._ask):
    found = await look(self, *arguments)
    await asyncio.sleep(0.01)
    return found
reading.Reader._ask = look
"""
"""Not a bug: simulates a busy agent with a delay between receiving a value and caching it."""
KEEPS_WHAT_CHANGED = """
guards.Guards.change = lambda self, keys: None
store.ObjectStore.invalidated = lambda self, part, key, epoch: False
"""
OUTLIVES_ITS_CONNECTION = """
guards.Guards.lose = lambda self, guard: None
guards.Guards.trusts = lambda self, seal, now: True
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("patch", "cuts", "caught"),
    [(SLOW, True, False), (SLOW + KEEPS_WHAT_CHANGED, False, True), (OUTLIVES_ITS_CONNECTION, True, True)],
    ids=["slow", "keeps what changed", "outlives its connection"],
)
def test_agent_with_a_disabled_rule_is_caught(patch: str, cuts: bool, caught: bool, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("PILOTFISH_TEST_BUILD", "source")  # compiled modules cannot be patched
    with RedisServer() as server, fleet(server, 2, broken(tmp_path, ROOT, patch)) as (agents, links):
        with Load(agents, 7, ("inv",), 4, writers=1) as load:  # the other agent never overwrites its stale copies
            end = time.monotonic() + (30.0 if caught else 3.0)
            while time.monotonic() < end and not judged(load.history):
                if cuts:
                    links[1].refuse()
                    time.sleep(0.3)
                    links[1].accept()
                time.sleep(HORIZON_S + 0.2)
        assert bool(judged(load.history)) == caught
