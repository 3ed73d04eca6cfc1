"""The leading coordinator balances a tier's Redis Cluster."""

import pytest

from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.redis.servers import RedisCluster
from tests.harness.wait import wait_until

KEYS = 50


@pytest.fixture
def skewed():
    """All keys are in six slots of one primary."""
    with RedisCluster(replicas=0) as cluster:
        crowded = cluster.nodes[0]
        tags = [tag for tag in map(str, range(60)) if cluster.primary_of(cluster.slot(tag)) is crowded][:6]
        keys = [f"{{{tag}}}{number}" for tag in tags for number in range(KEYS)]
        crowded.cli_many([("SET", key, key) for key in keys])
        yield cluster, keys


def coordinator(cluster, **rebalance):
    tiers = {"l2": {"mode": "cluster", "nodes": cluster.addresses}, "rebalance": {"interval": "1s", **rebalance}}
    return CoordinatorProcess({}, tiers=tiers)


def balance(head):
    return ask(head, "GET", "/v1/redis")[1]["tiers"]["l2"]


def sizes(cluster):
    return [node.cli("DBSIZE") for node in cluster.nodes]


@pytest.mark.slow
def test_moves_are_only_proposed_by_default(skewed):
    cluster, keys = skewed
    with coordinator(cluster) as head:
        first = wait_until(lambda: balance(head)["checked_at"], "an inspection")
        wait_until(lambda: balance(head)["checked_at"] > first and balance(head)["proposed_slots"], "another proposal")
    assert sizes(cluster) == [len(keys), 0, 0]


def test_applied_moves_spread_the_keys_and_are_audited(skewed):
    cluster, keys = skewed
    with coordinator(cluster, apply=True) as head:
        wait_until(lambda: balance(head)["moved_slots"] and sizes(cluster) == [2 * KEYS] * 3, "an even spread")
        assert "redis.rebalance" in str(ask(head, "GET", "/v1/audit")[1])
    assert [cluster.primary_of(cluster.slot(key)).cli("GET", key) for key in keys[::KEYS]] == keys[::KEYS]


@pytest.mark.slow
def test_a_slot_that_an_earlier_leader_left_open_is_finished(skewed):
    cluster, keys = skewed
    source, target, _ = cluster.nodes
    slot = cluster.slot(keys[0])
    target.cli("CLUSTER", "SETSLOT", slot, "IMPORTING", cluster.id_of(source))
    source.cli("CLUSTER", "SETSLOT", slot, "MIGRATING", cluster.id_of(target))
    with coordinator(cluster, apply=True):
        wait_until(lambda: sizes(cluster) == [2 * KEYS] * 3, "the repair, and an even spread")
