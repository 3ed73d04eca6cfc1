"""Slot repairs, based on the nodes' views and key locations."""

from agent.cache.redis.cluster.repair import ASSIGN, BRING_HOME, CLOSE, FINISH, SETTLE, STUCK, repairs, slots_to_count
from tests.cache.unit.redis.cluster_text import Cluster, Line, healthy, node_id

A, B, C = node_id("a"), node_id("b"), node_id("c")
TO_B = f"[100->-{B}]"
FROM_A = f"[100-<-{A}]"


def needed(cluster: Cluster, **keys: int) -> list[tuple[str, str, str]]:
    """The repairs for slot 100: kind, node name and other node's name."""
    topology = cluster.topology()
    counts = {100: {node_id(name): count for name, count in keys.items()}}
    found = [one for one in repairs(topology, counts) if one.slot == 100]
    names = {line.id: line.name for line in cluster.lines} | {"": ""}
    return [(one.kind, names[one.node], names[one.other]) for one in found]


def test_a_healthy_cluster_needs_nothing() -> None:
    topology = Cluster(healthy()).topology()
    assert slots_to_count(topology) == []
    assert repairs(topology, {}) == []


def test_open_migration_is_finished() -> None:
    cluster = Cluster(healthy(), open={"a": TO_B, "b": FROM_A})
    assert needed(cluster, a=5, b=0) == [(FINISH, "a", "b")]
    assert needed(cluster, a=5, b=3) == [(FINISH, "a", "b")]
    assert needed(cluster, a=0, b=0) == [(FINISH, "a", "b")]


def test_replicas_echoing_migration_marks_get_no_commands() -> None:
    marks = {"a": TO_B, "x": TO_B, "b": FROM_A, "y": FROM_A}  # x follows a, y follows b; on Valkey they know
    assert needed(Cluster(healthy(), open=marks), a=5, b=3) == [(FINISH, "a", "b")]
    assert needed(Cluster(healthy(), open={"x": TO_B, "y": FROM_A}), a=5) == []


def test_half_opened_with_nothing_moved_is_closed() -> None:
    assert needed(Cluster(healthy(), open={"b": FROM_A}), a=5) == [(CLOSE, "b", "")]
    assert needed(Cluster(healthy(), open={"a": TO_B}), a=5) == [(CLOSE, "a", "")]


def test_a_mark_that_a_failover_lost_is_set_again_by_finishing() -> None:
    # The source failed over: its successor has no migration mark, and the target holds the moved keys.
    assert needed(Cluster(healthy(), open={"b": FROM_A}), a=5, b=3) == [(FINISH, "a", "b")]
    # The target failed over: its successor y holds the moved keys, and the source still points at the old target.
    lines = healthy()
    lines[1] = Line("b", flags="fail", epoch=2)
    lines[4] = Line("y", "5461-10922", epoch=9)
    assert needed(Cluster(lines, open={"a": TO_B}), a=5, y=3) == [(FINISH, "a", "y")]


def test_unreachable_target_is_awaited_until_forgotten() -> None:
    lines = healthy()
    assert needed(Cluster(lines, silent={"b"}, open={"a": TO_B}), a=5) == [(STUCK, "a", "b")]
    lines[1].flags = "fail"
    assert needed(Cluster(lines, open={"a": TO_B}), a=5) == [(STUCK, "a", "b")]
    lines[4] = Line("y", "5461-10922", epoch=9)
    del lines[1]
    assert needed(Cluster(lines, open={"a": TO_B}), a=5) == [(CLOSE, "a", "")]


def test_stray_keys_move_to_the_owner_after_migration() -> None:
    cluster = Cluster(healthy(), open={"a": TO_B, "b": FROM_A, "c": FROM_A})
    assert needed(cluster, a=5, b=3, c=1) == [(FINISH, "a", "b"), (BRING_HOME, "c", "b")]
    assert needed(Cluster(healthy(), open={"c": f"[100->-{B}]"}), a=5, c=1) == [(BRING_HOME, "c", "a")]
    assert needed(Cluster(healthy(), open={"c": f"[100->-{B}]"}), a=5) == [(SETTLE, "c", "a")]


def test_unmarked_keys_are_ignored() -> None:
    assert needed(Cluster(healthy(), open={"b": FROM_A}), a=5, c=1) == [(CLOSE, "b", "")]


def test_unowned_slot_goes_to_the_key_holder() -> None:
    lines = healthy()
    lines[0].slots = "0-99 101-5460"
    assert needed(Cluster(lines), b=2, c=7) == [(ASSIGN, "c", ""), (BRING_HOME, "b", "c")]
    # The importing node has the newest data.
    assert needed(Cluster(lines, open={"b": FROM_A}), b=2, c=7)[0] == (ASSIGN, "b", "")


def test_empty_unowned_slots_are_spread() -> None:
    lines = healthy()
    lines[0].slots = "0-99 130-5460"
    topology = Cluster(lines).topology()
    found = repairs(topology, {})
    assert {one.kind for one in found} == {ASSIGN}
    assert {one.node for one in found} == {A}  # it has the fewest
    lines[0].slots, lines[1].slots = "", ""
    by_node = [one.node for one in repairs(Cluster(lines).topology(), {})]
    assert abs(by_node.count(A) - by_node.count(B)) <= 1
    assert by_node.count(A) + by_node.count(B) == 10923


def test_failed_node_slots_go_only_to_a_full_copy() -> None:
    lines = healthy()
    lines[0].flags = "fail"
    assert needed(Cluster(lines)) == [(STUCK, "a", "")]
    assert needed(Cluster(lines, open={"b": FROM_A}), b=3)[-1] == (STUCK, "a", "")
    assert needed(Cluster(lines), b=3) == [(ASSIGN, "b", "a")]


def test_a_node_that_only_we_do_not_reach_keeps_its_slots() -> None:
    cluster = Cluster(healthy(), silent={"a"}, open={"b": FROM_A})
    assert needed(cluster, b=3) == [(STUCK, "a", "")]


def test_disagreeing_node_is_corrected_unless_it_holds_keys() -> None:
    moved = [Line("a", "0-99 101-5460", epoch=1), Line("b", "100 5461-10922", epoch=9), *healthy()[2:]]
    cluster = Cluster(moved, otherwise={"a": healthy(), "c": healthy()})
    assert needed(cluster) == [(SETTLE, "a", "b"), (SETTLE, "c", "b")]
    assert needed(cluster, a=1) == [(SETTLE, "c", "b"), (STUCK, "a", "b")]
