"""Parsing the nodes' views and merging them into a topology."""

import pytest

from agent.cache.redis.cluster.slots import key_slot, ranges, text
from agent.cache.redis.cluster.topology import IMPORTING, MIGRATING, NodesError, OpenSlot, Topology, parse
from tests.cache.unit.redis.cluster_text import Cluster, Line, healthy, node_id

REAL = """\
07c37dfeb235213a872192d90877d0cd55635b91 127.0.0.1:30004@31004 slave e7d1eecce10fd6bb5eb35b9f99a514335d9ba9ca 0 1426238317239 4 connected
67ed2db8d677e59ec4a4cefb06858cf2a1a89fa1 127.0.0.1:30002@31002,node2 master - 0 1426238316232 2 connected 5461-10922
6ec23923021cf3ffec47632106199cb7f496ce01 ::1:30003@31003,,shard-id=6ec2 master,fail? - 0 1426238318243 3 disconnected 10923 10925-16383
e7d1eecce10fd6bb5eb35b9f99a514335d9ba9ca :30001@31001 myself,master - 0 0 1 connected 0-5460 [93-<-67ed2d] [77->-6ec239]
"""


def test_lines_of_all_versions_are_read() -> None:
    view = parse(REAL, "192.0.2.1")
    assert view.myself.startswith("e7d1")
    assert [member.address for member in view.members] == ["127.0.0.1:30004", "127.0.0.1:30002", "[::1]:30003", "192.0.2.1:30001"]
    assert [member.count for member in view.members] == [0, 5462, 5460, 5461]
    assert view.members[2].suspected and not view.members[2].failed and not view.members[2].connected
    assert view.open == (OpenSlot(93, IMPORTING, "67ed2d"), OpenSlot(77, MIGRATING, "6ec239"))


@pytest.mark.parametrize(
    "answer", ["", "nonsense", REAL.replace("myself,", ""), REAL.replace("0-5460", "0-99999"), REAL.replace("[93-<-67ed2d]", "[93]")]
)
def test_malformed_reply_is_rejected(answer: str) -> None:
    with pytest.raises(NodesError):
        parse(answer)


def test_key_slot_matches_redis() -> None:
    # From the specification: CRC16("123456789") is 0x31C3.
    assert key_slot(b"123456789") == 0x31C3 % 16384
    assert key_slot(b"{user1000}.following") == key_slot(b"user1000") == key_slot(b"a{user1000}{b}")
    assert key_slot(b"foo{}{bar}") != key_slot(b"bar")
    assert key_slot(b"foo{{bar}}zap") == key_slot(b"{bar")


def test_runs_of_slots() -> None:
    assert ranges([5, 1, 2, 3, 9]) == [(1, 3), (5, 5), (9, 9)]
    assert text([1, 2, 3, 5, 7, 9, 11]) == "1-3, 5, 7, 9 and 1 more ranges"


def test_highest_epoch_self_claim_wins() -> None:
    moved = [Line("a", "0-99 101-5460", epoch=1), Line("b", "100 5461-10922", epoch=9), *healthy()[2:]]
    topology = Cluster(healthy(), otherwise={"b": moved}).topology()
    assert topology.disputed == {100}
    assert topology.owners[100] == node_id("b")
    assert len(topology.slots_of(node_id("a"))) == 5460


def test_released_slot_is_unowned_despite_other_views() -> None:
    gave_up = [Line("a", "0-99 101-5460", epoch=1), *healthy()[1:]]
    topology = Cluster(healthy(), otherwise={"a": gave_up, "c": gave_up}).topology()
    assert topology.owners[100] == ""
    # For an unreachable node, the others' views are trusted.
    silent = Cluster(healthy(), otherwise={"c": gave_up}, silent={"a"}).topology()
    assert silent.owners[100] == node_id("a")


def test_a_failed_owner_keeps_its_slots_until_another_claims_them() -> None:
    lines = healthy()
    lines[0].flags = "fail"
    topology = Cluster(lines).topology()
    assert topology.owners[0] == node_id("a")
    assert node_id("a") not in {member.id for member in topology.serving()}
    lines[0].slots = ""
    lines[3] = Line("x", "0-5460", epoch=7)
    assert Cluster(lines).topology().owners[0] == node_id("x")


def test_demoted_nodes_successor_is_its_primary() -> None:
    lines = [Line("a", of="x", epoch=7), *healthy()[1:3], Line("x", "0-5460", epoch=7), *healthy()[4:]]
    topology = Cluster(lines).topology()
    heir = topology.successor(node_id("a"))
    assert heir is not None and heir.id == node_id("x")
    assert topology.successor("nobody") is None


def test_dead_nodes_successor_is_the_promoted_replica() -> None:
    before = Cluster(healthy()).topology()
    lines = [Line("a", flags="fail", epoch=1), *healthy()[1:3], Line("x", "0-5460", epoch=7), *healthy()[4:]]
    now = Cluster(lines).topology()
    assert now.successor(node_id("a")) is None
    heirs = now.heirs_since(before)
    assert heirs == {node_id("a"): node_id("x")}
    heir = Topology(now.views, heirs).successor(node_id("a"))
    assert heir is not None and heir.id == node_id("x")
