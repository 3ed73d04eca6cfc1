"""Applications use objects through real agents while Redis Cluster is resharded, fills up and loses a primary.

No call fails, and all writes reach Redis.
"""

import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from types import TracebackType
from typing import Any

import pytest

from agent.cache.redis.cluster.slots import key_slot
from agent.cache.redis.layout import KeyLayout
from tests.harness.objects.agents import ObjectAgent
from tests.harness.redis.servers import RedisCluster
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("redis failover")

APPLICATIONS = 3
KEYS = 12


def settings(cluster: RedisCluster, name: str) -> dict[str, Any]:
    tier = {"mode": "cluster", "nodes": cluster.addresses, "timeout": "150ms"}
    return {
        "agent": {"id": name},
        "services": {},
        "api": {"listen": "127.0.0.1:0"},
        "tiers": {"l2": tier},
        "objects": {"namespaces": {"load": {"coherence": "ttl", "ttl": "10m"}}},
    }


class Applications:
    """Applications that each put and get their own keys through one agent. `name` keeps tests' keys apart; `wrong` lists violations."""

    def __init__(self, agent: ObjectAgent, name: str) -> None:
        self.agent = agent
        self.name = name
        self.wrong: list[str] = []
        self.calls: Counter[str] = Counter()
        self.last: dict[str, int] = {}
        self._ending = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(number,)) for number in range(APPLICATIONS)]

    def _run(self, number: int) -> None:
        at = 0
        while not self._ending.is_set() and not self.wrong:
            at += 1
            key = f"load/{self.name}-{number}-{at % KEYS}"
            try:
                put = self.agent.ask("PUT", f"/v1/objects/{key}", b"%d" % at)
                self.last[key] = at
                got = self.agent.ask("GET", f"/v1/objects/{key}")
            except Exception as error:
                self.wrong.append(f"{key}: {error!r}")
                return
            self.calls["degraded" if put.header("pilotfish-degraded") else "whole"] += 1
            if (put.status, got.status, got.body) != (200, 200, b"%d" % at):
                self.wrong.append(f"{key}={at}: {put.status} {put.body!r}, {got.status} {got.body!r}")
            time.sleep(0.01)

    def until_more(self, kind: str, calls: int = 10) -> None:
        wanted = self.calls[kind] + calls
        wait_until(lambda: self.calls[kind] >= wanted or self.wrong, f"{calls} more {kind} writes")
        assert not self.wrong, self.wrong

    def __enter__(self) -> Applications:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._ending.set()
        for thread in self._threads:
            thread.join()


@pytest.fixture(scope="module")
def cluster() -> Iterator[RedisCluster]:
    with RedisCluster() as one:
        yield one


@pytest.fixture(scope="module")
def agents(cluster: RedisCluster) -> Iterator[list[ObjectAgent]]:
    with ExitStack() as stack:
        running = [stack.enter_context(ObjectAgent(settings(cluster, name))) for name in ("a", "b")]
        for agent in running:
            wait_until(lambda agent=agent: agent.get("/status")["tiers"][0]["writable"], "its tier")
        yield running


def slot(key: str) -> int:
    return key_slot(KeyLayout("pf").record("load", key.removeprefix("load/").encode()))


def settled(writer: ObjectAgent, reader: ObjectAgent, last: dict[str, int]) -> None:
    """Check that all pending writes are flushed, none was lost, and other agents read them."""
    wait_until(lambda: writer.get("/status")["objects"]["queued"] == 0, "the queue to be written")
    assert writer.get("/status")["objects"]["writes_lost"] == 0
    assert {key: reader.read(key)[1] for key in last} == {key: b"%d" % at for key, at in last.items()}


@pytest.mark.slow
def test_slots_move_and_a_node_fills_up_under_applications_that_notice_nothing(cluster: RedisCluster, agents: list[ObjectAgent]) -> None:
    writer, reader = agents
    with Applications(writer, "moving") as applications:
        applications.until_more("whole")
        for key in list(applications.last)[:6]:
            owner = cluster.nodes.index(cluster.primary_of(slot(key)))
            cluster.move(slot(key), cluster.nodes[(owner + 1) % 3], 1, 0.05)
        applications.until_more("whole")
        assert not applications.calls["degraded"]
        for node in cluster.nodes[:3]:
            node.fill()
        applications.until_more("degraded")
        for node in cluster.nodes[:3]:
            node.empty_out()
        applications.until_more("whole")
    assert not applications.wrong
    settled(writer, reader, applications.last)
    assert writer.metric("pilotfish_tier_redirections_total", tier="l2") > 0
    assert writer.metric("pilotfish_tier_errors_total", tier="l2", reason="open") > 0


@pytest.mark.usefixtures("quick_failover")
def test_a_primary_dies_under_applications_that_notice_nothing(cluster: RedisCluster, agents: list[ObjectAgent]) -> None:
    writer, reader = agents
    with Applications(writer, "dying") as applications:
        applications.until_more("whole")
        dying = next(iter(applications.last))
        killed = cluster.primary_of(slot(dying))
        killed.kill()
        applications.until_more("degraded")
        cluster.wait_taken_over(killed, slot(dying))
        applications.until_more("whole", 2 * APPLICATIONS * KEYS)  # write every key again, to its current owner
        killed.restart()
        cluster.wait_ok()
        applications.until_more("whole")
    settled(writer, reader, applications.last)
