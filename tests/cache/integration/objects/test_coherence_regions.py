"""Staleness bounds across regions, through a failover, and in linearizable mode."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from random import Random
from typing import Any

import pytest

from agent.app.reference import sample_names
from agent.features.objects.coherence_metrics import METRICS
from tests.cache.integration.objects.test_coherence import DURABLE, bound_s, is_meaningful, judged
from tests.harness.agent import AgentProcess
from tests.harness.consensus.group import Group
from tests.harness.net.slow_link import SlowLink
from tests.harness.objects.fleet import SEEDS, Load, disturb, l2, objects
from tests.harness.objects.staleness import unordered_writes
from tests.harness.redis.servers import GROUP, RedisSentinel, RedisServer
from tests.harness.wait import wait_until
from tests.simulators.history.linearizable import check
from tests.simulators.history.models import Register
from tests.simulators.history.operation import Operation

pytestmark = pytest.mark.xdist_group("objects coherence")
REGION_HORIZON_S = 2.0


@pytest.mark.slow
def test_a_failover_leaves_every_mode_within_its_bound() -> None:
    """Writes pause while the primary dies, because it loses unreplicated writes (docs/concepts/coherence.md)."""
    with RedisSentinel() as sentinel, ExitStack() as stack:
        tier = l2(*sentinel.addresses, mode="sentinel", master=GROUP)
        agents = [
            stack.enter_context(
                AgentProcess(
                    {
                        "agent": {"id": f"a{at}", "region": "eu"},
                        "api": {"listen": "127.0.0.1:0"},
                        "tiers": {"l2": tier},
                        "objects": objects(),
                    }
                )
            )
            for at in range(2)
        ]
        with Load(agents, 3) as load:
            wait_until(lambda: len(load.history) > 300, "reads and writes before it")
            load.hold_writes()
            sentinel.detect_failures_quickly()
            sentinel.first.kill()
            load.holding.clear()
            wait_until(lambda: sentinel.primary is not sentinel.first, "another primary")
            at = len(load.history)
            wait_until(lambda: sum(one.name == "put" and one.known for one in load.history[at:]) > 20, "writes that it acknowledges")
            wait_until(lambda: is_meaningful(load.history), "cache hits and writes")
        assert judged(load.history) == []


def metric_names(agent: AgentProcess) -> set[str]:
    lines = agent.call("/metrics")[1].decode().splitlines()
    return {line.split("{")[0].split(" ")[0].removesuffix("_created") for line in lines if line[:1] != "#"}


@contextmanager
def regions() -> Iterator[tuple[list[AgentProcess], list[SlowLink]]]:
    """Two agents in each of two regions with an L2 each; every agent has its own links to its L2 and to the shared L3."""
    with ExitStack() as stack:
        l3 = stack.enter_context(RedisServer(**DURABLE))
        agents, links = [], []
        for region in ("eu", "us"):
            near = stack.enter_context(RedisServer(**DURABLE))
            for number in range(2):
                own = [stack.enter_context(SlowLink((server.host, server.port))) for server in (near, l3)]
                links += own
                config: dict[str, Any] = {
                    "agent": {"id": f"{region}{number}", "region": region},
                    "api": {"listen": "127.0.0.1:0"},
                    "tiers": {"l2": l2(own[0].address), "l3": l2(own[1].address)},
                    "objects": objects(coherence={"region_horizon": f"{REGION_HORIZON_S:g}s"}),
                }
                agents.append(stack.enter_context(AgentProcess(config)))
        yield agents, links


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_partitioned_regions_keep_staleness_bounds(seed: int) -> None:
    def bound(read: Operation) -> float:
        return bound_s(read) + (REGION_HORIZON_S if read.key[0] != "ttl" else 0.0)

    random = Random(seed)
    with regions() as (agents, links), Load(agents, seed, ("inv", "old"), keys=8) as load:
        wait_until(lambda: sum(one.name == "get" and one.output is not None and one.args[0] == "l1" for one in load.history) > 50, "hits")
        disturb(links, random, 3.0)
        time.sleep(REGION_HORIZON_S)
        disturb(links[1::2], random, 1.0)
        wait_until(lambda: agents[0].get("/status")["coherence"]["regions"]["trusted"], "the stream to be heard again")
        # Only the agent that reads the stream for its region measures lag, and either agent may hold that role.
        expected = {sample for name in METRICS for sample in sample_names(name)}
        wait_until(lambda: any(expected <= metric_names(agent) for agent in agents[:2]), "the stream reader to export every metric")
        assert agents[0].get("/status")["coherence"]["tracking"]["l2"]["of"] >= 1
        wait_until(lambda: is_meaningful(load.history), "cache hits and writes")
    assert judged(load.history, bound) == []


def register(history: list[Operation]) -> list[Operation]:
    """Convert to register operations. Misses are ignored; unacknowledged writes have unknown outcomes."""
    found = []
    for one in history:
        if one.name == "get":
            if one.known and one.output is not None:
                found.append(Operation(one.process, "read", one.key, (), one.output[1], one.start, one.end))
        else:
            found.append(Operation(one.process, "write", one.key, (one.args[0] if one.args else None,), None, one.start, one.end))
    return found


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_linearizable_reads_return_the_latest_write_or_miss(seed: int) -> None:
    random = Random(seed)
    names = ("a0", "a1", "a2")
    with RedisServer(**DURABLE) as server, ExitStack() as stack:
        links = {name: stack.enter_context(SlowLink((server.host, server.port))) for name in names}
        space = {"lin": {"coherence": "linearizable", "ttl": "60s"}}

        class Objects(Group):
            def start_with(self, name: str, own: dict[str, Any]) -> AgentProcess:
                return super().start_with(name, {**own, "tiers": {"l2": l2(links[name].address)}, "objects": objects(namespaces=space)})

        with Objects(*names) as group:
            group.leader()
            with Load(group.agents.values(), seed, ("lin",), keys=4) as load:
                disturb(list(links.values()), random, 3.0)
                leader = group.agents[group.leader()]
                leader.process.send_signal(19)  # type: ignore[union-attr]
                time.sleep(1.0)
                leader.process.send_signal(18)  # type: ignore[union-attr]
                disturb(list(links.values()), random, 2.0)
                at = len(load.history)
                wait_until(lambda: sum(one.name == "put" and one.known for one in load.history[at:]) > 5, "writes at the end")
            assert sum(agent.metric("pilotfish_object_invalidations_received_total", way="gossip") for agent in group.agents.values()) > 0
    history = load.history
    assert [repr(one) for one in unordered_writes(history)] == []
    verdicts = check(register(history), Register())
    assert all(verdict.linearizable for verdict in verdicts), [
        (one.key, one.stuck, one.order[-5:]) for one in verdicts if not one.linearizable
    ]
    reads = [one.args[0] for one in history if one.name == "get" and one.output is not None]
    assert reads.count("l1") > 20 and reads.count("l2") > 20
