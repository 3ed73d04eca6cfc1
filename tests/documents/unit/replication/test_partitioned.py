"""Owners stream their partitions, and the owner of partition 0 leads."""

import pytest
from msgspec.msgpack import decode, encode

from agent.documents.keys import DocumentKey
from agent.documents.partitions.leases import Candidate, Leases
from agent.documents.replica import Write
from agent.documents.replication import outbox, partitioned
from agent.documents.replication.core.messages import (
    PROTOCOL,
    Changes,
    Heartbeat,
    Owners,
    PartitionMessages,
    Report,
    Subscribe,
)
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.replication.core.roster import RegionState
from agent.documents.replication.partitioned import (
    CATCH_UP_S,
    LINK_KEPT_S,
    NO_OWNERS,
    RELAY_ALL_S,
    TRIMS_PER_TICK,
    PartitionedReplicator,
    split_by_size,
)
from agent.documents.replication.replicator import HEARTBEAT_S
from agent.documents.storage.database import StorageError
from agent.documents.store import JOINING
from pilotfish import Update
from tests.documents.unit.replication.builders import known, progress
from tests.documents.unit.replication.stores import write
from tests.harness.documents.edits import edit_of

PEER = "us/1"
PEER_OWNERS = Owners([PEER] * PARTITIONS, {})
MIRA = 23
"""The partition of the document `mira`."""


@pytest.fixture
def follower(eu):
    """A replicator that has not led, on a store that owns everything but partition 0."""
    del eu.store.owned[0]
    return PartitionedReplicator(eu.store)


def flush(node):
    node.store.commit()
    return [(name, decode(data, type=PartitionMessages | Report | RegionState)) for name, data in node.replicator.flush()]


def tick(node, connected=(), leaders=()):
    node.replicator.tick(connected, leaders)
    return flush(node)


def streamed(messages, kind):
    """The partitions with a message of this kind."""
    envelopes = [message for _, message in messages if isinstance(message, PartitionMessages)]
    return [number for envelope in envelopes for number, item in envelope.messages if isinstance(item, kind)]


def reported(node):
    """The progress in the node's next report to the peer, its own first."""
    (report,) = [message for _, message in tick(node, leaders=[PEER])]
    return report.progress


def link(node, *reports):
    node.replicator.receive(PEER, Report("a", PEER_OWNERS, list(reports)))


def subscribe(node, *partitions):
    link(node)
    tick(node, [PEER])
    node.replicator.receive(PEER, PartitionMessages([(number, Subscribe(9, {}, [])) for number in partitions]))


def leases_with(*others, servers=1, replica=""):
    """Those of `eu/1`, and of agents that take no partitions."""
    candidates = [Candidate("eu/1", ("", 0), servers, True, PROTOCOL), *others]
    return Leases("eu/1", {item.name: item for item in candidates}, float("inf"), float("inf"), replica)


def bystander(name, protocol=PROTOCOL):
    return Candidate(name, ("", 0), 1, False, protocol)


@pytest.mark.parametrize(
    ("sizes", "pieces"),
    [
        ([], []),
        ([None], [(1, 1)]),
        ([4, None, 5], [(3, 10)]),
        ([4, 5, 1, 3], [(3, 11), (1, 4)]),
        ([50, 50, None], [(1, 51), (1, 51), (1, 1)]),
    ],
)
def test_envelope_is_split_after_enough_bytes_of_changes(sizes, pieces):
    items = [Subscribe(9, {}, []) if size is None else Changes(9, 1, bytes(size)) for size in sizes]
    envelope = PartitionMessages(list(enumerate(items)))
    split = split_by_size(envelope, 10)
    assert [(len(piece.messages), size) for piece, size in split] == pieces
    assert [item for piece, _ in split for item in piece.messages] == envelope.messages


# -- ownership


def test_new_replicator_knows_and_sends_nothing(eu, follower):
    follower.tick([PEER], [PEER])
    assert follower.flush() == []
    assert follower.owners == Owners([""] * PARTITIONS, {})
    assert not any((follower.active, follower.knows_roster, follower.has_work))
    assert eu.store.synced_before("notes") == 0.0


def test_follower_sends_no_state_to_the_other_agents(follower):
    follower.leases = leases_with(bystander("eu/2"))
    follower.tick([])
    assert follower.flush() == []


def test_owners_follow_the_leases_and_are_otherwise_kept(eu):
    owners = eu.replicator.owners
    assert owners == Owners(["eu/1"] * PARTITIONS, {"eu/1": ("", 0)})
    eu.replicator.use_leases(leases_with(bystander("eu/2")))
    flush(eu)
    assert eu.replicator.owners is owners
    eu.replicator.use_leases(leases_with(Candidate("eu/1", ("moved", 7), 1)))
    flush(eu)
    assert eu.replicator.owners.addresses == {"eu/1": ("moved", 7)}


@pytest.mark.parametrize("other_id", ["000000000000", "ffffffffffff"])
def test_store_is_reopened_once_another_agent_has_changed_its_id(eu, other_id):
    leases = leases_with(replica=other_id)
    eu.replicator.use_leases(leases)  # they may have been read before this agent changed the ID
    eu.store.execute("UPDATE @replica SET id = ?", other_id)
    eu.store.commit()
    with pytest.raises(StorageError, match="new ID"):
        eu.replicator.use_leases(leases)


@pytest.mark.parametrize(("servers", "down", "is_moving"), [(1, {}, False), (2, {}, True), (3, {}, True), (2, {1: "down"}, False)])
def test_partitions_move_only_between_several_working_servers(eu, servers, down, is_moving):
    eu.store.servers = eu.store.servers * servers
    eu.store.down = down
    eu.replicator.use_leases(leases_with())
    assert eu.replicator.has_work == is_moving
    eu.replicator.reset()
    assert not eu.replicator.has_work


def test_partitions_move_only_to_servers_that_every_agent_has(eu, monkeypatch):
    steps = []
    monkeypatch.setattr(partitioned.Mover, "step", lambda mover, servers: steps.append(servers))
    eu.store.servers = eu.store.servers * 3
    eu.replicator.use_leases(leases_with(bystander("eu/2"), servers=3))
    eu.replicator.move()
    eu.replicator.move()
    assert steps == [1]


def test_leadership_ends_with_partition_0(eu):
    del eu.store.owned[1]
    flush(eu)
    assert eu.replicator.active
    del eu.store.owned[0]
    flush(eu)
    assert not eu.replicator.active


def test_owner_of_partition_0_alone_leads(eu):
    eu.store.owned = {0: eu.store.owned[0]}
    eu.replicator.reset()
    assert not eu.replicator.active
    position = eu.store.view.positions[0].number
    tick(eu)
    assert eu.replicator.active
    assert eu.store.view.positions[0].number == position + 1, "the new term is fenced by a commit of partition 0"


def test_joining_ends_when_another_agent_clears_the_flag(eu, follower):
    eu.store.flags = {JOINING: ""}
    follower.tick([])
    assert JOINING not in eu.store.flags


# -- reports


def test_leader_reports_once_per_tick(eu):
    ((name, report),) = tick(eu, leaders=[PEER])
    assert (name, report.replica, report.owners) == (PEER, eu.store.id, eu.replicator.owners)
    assert flush(eu) == []


def test_leader_reports_to_the_connected_leader_of_a_link(eu):
    eu.replicator.receive(PEER, Report("a", Owners(["us/2", *PEER_OWNERS.names[1:]], {}), []))
    assert tick(eu) == []
    assert [name for name, message in tick(eu, [PEER, "us/2"]) if isinstance(message, Report)] == ["us/2"]


def test_progress_is_repeated_to_a_peer_only_after_a_while(world, eu):
    start = world.now
    link(eu, progress("a"))
    assert [item.replica for item in reported(eu)] == [eu.store.id]
    assert reported(eu) == []
    world.now = start + RELAY_ALL_S
    assert [item.replica for item in reported(eu)] == [eu.store.id]
    world.now += 0.125
    assert [item.replica for item in reported(eu)] == [eu.store.id, "a"]
    assert reported(eu) == []


def test_progress_covers_the_latest_writes_of_every_partition(eu):
    for count in (1, 2):
        written = write(eu, "mira")
        assert reported(eu)[0].heads == {"notes": {written.origin: count}}


def test_replica_with_a_server_down_promises_nothing(world, eu):
    link(eu, progress("a"))
    assert reported(eu)[0].echoes == {"a": (1, 0.0)}
    eu.store.down = {1: "down"}
    own = reported(eu)[0]
    assert (own.echoes, own.behind_s) == ({}, None)


def test_synced_time_is_that_of_the_slowest_replica_that_may_hold_the_collection(world, eu):
    assert eu.store.synced_before("notes") == world.now
    eu.replicator.roster.replicas = {"a": known("a", synced_at=5.0), "b": known("b", synced_at=7.0, region="eu")}
    assert [eu.store.synced_before(name) for name in ("notes", "private")] == [5.0, 7.0]
    eu.store.down = {1: "down"}
    assert eu.store.synced_before("notes") == 0.0


@pytest.mark.parametrize("partitions", [PARTITIONS - 1, PARTITIONS + 1])
def test_report_with_another_number_of_partitions_is_ignored(eu, partitions):
    eu.replicator.receive(PEER, Report("a", Owners([PEER] * partitions, {}), []))
    assert eu.replicator.links == {}


def test_leader_links_to_every_replica_but_its_own(eu):
    for replica in ("000000000000", eu.store.id, "ffffffffffff"):
        eu.replicator.receive(PEER, Report(replica, PEER_OWNERS, []))
    assert list(eu.replicator.links) == ["000000000000", "ffffffffffff"]


def test_follower_ignores_reports(follower):
    follower.receive(PEER, Report("a", PEER_OWNERS, [progress("a")]))
    assert (follower.links, follower.roster.replicas) == ({}, {})


@pytest.mark.parametrize(("silent_s", "is_kept"), [(LINK_KEPT_S - 0.5, True), (LINK_KEPT_S, False), (LINK_KEPT_S + 0.5, False)])
def test_link_outlasts_a_short_silence(world, eu, silent_s, is_kept):
    link(eu)
    world.now += silent_s
    tick(eu)
    assert bool(eu.replicator.links) == is_kept


def test_leader_passes_its_state_to_the_other_agents_once_per_tick(eu):
    link(eu, progress("a"))
    eu.replicator.use_leases(leases_with(bystander("eu/3"), bystander("eu/2")))
    state = RegionState(eu.replicator.owners, eu.replicator.roster.replicas, {"a": PEER_OWNERS})
    assert tick(eu) == [("eu/2", state), ("eu/3", state)]
    assert flush(eu) == []


def test_only_a_follower_adopts_the_state_of_its_region(eu, follower):
    state = RegionState(NO_OWNERS, {"a": known("a")}, {"a": PEER_OWNERS})
    follower.receive("eu/2", state)
    assert (follower.knows_roster, follower.roster.replicas, follower.links) == (True, state.replicas, state.links)
    eu.replicator.receive("eu/2", state)
    assert (eu.replicator.roster.replicas, eu.replicator.links) == ({}, {})


def test_new_leader_inherits_the_roster_and_the_links(world, eu):
    link(eu, progress("a"))
    term, _ = reported(eu)[0].beat
    eu.replicator.reset()
    world.now += LINK_KEPT_S
    own, other = reported(eu)
    assert own.beat[0] > term
    assert (other, eu.replicator.links) == (progress("a"), {"a": PEER_OWNERS})


# -- streams


def test_counterparts_are_the_known_owners_of_other_replicas(eu):
    names = {"a": "us/1", "b": "ap/1", "ownerless": "", "former": "eu/1"}
    eu.replicator.links = {replica: Owners([name] * PARTITIONS, {}) for replica, name in names.items()}
    assert eu.replicator.counterparts(5) == {"us/1", "ap/1"}


def test_partition_subscribes_once_to_its_connected_counterpart(eu):
    eu.replicator.receive(PEER, Report("a", Owners(["us/1", "us/2"] * (PARTITIONS // 2), {}), []))
    odd = list(range(1, PARTITIONS, 2))
    messages = tick(eu, ["us/2", "ap/1"])
    assert [name for name, _ in messages] == ["us/2"]
    assert streamed(messages, Subscribe) == odd
    messages = tick(eu, ["us/2"])
    assert (streamed(messages, Subscribe), streamed(messages, Heartbeat)) == ([], odd)
    assert tick(eu) == []


def test_write_is_sent_in_its_own_partition(eu):
    write(eu, "mira")
    subscribe(eu, MIRA, 0)
    assert eu.replicator.has_work
    assert streamed([message for _ in range(4) for message in flush(eu)], Changes) == [MIRA]
    assert not eu.replicator.has_work


def test_small_changes_of_all_partitions_share_an_envelope(world, eu):
    subscribe(eu, *range(PARTITIONS))
    flush(eu)
    for number in range(8):
        key = DocumentKey("notes", str(number))
        eu.replica(key).write(key, Write(edit_of(Update().set("text", world.random.randbytes(1000).hex()))))
    messages = flush(eu)
    assert len(messages) == 1
    assert len(streamed(messages, Changes)) > 1


def test_messages_of_an_agent_that_is_no_counterpart_are_ignored(eu):
    request = PartitionMessages([(MIRA, Subscribe(9, {}, []))])
    eu.replicator.receive(PEER, request)
    subscribe(eu)
    eu.replicator.receive("us/2", request)
    assert not eu.replicator.has_work


def test_streams_of_a_partition_start_again_when_it_is_loaded_again(eu):
    subscribe(eu)
    eu.store.take(MIRA)
    eu.replicator.receive(PEER, PartitionMessages([(MIRA, Subscribe(9, {}, []))]))
    assert not eu.replicator.has_work
    assert streamed(tick(eu, [PEER]), Subscribe) == [MIRA]


def test_reset_ends_the_snapshots_in_progress(eu, monkeypatch):
    write(eu, "mira")
    eu.store.owned[MIRA].execute("DELETE FROM $changes WHERE {scope}")
    subscribe(eu, MIRA)
    flush(eu)
    flush(eu)
    closed = []
    monkeypatch.setattr(eu.store.environment.background, "submit", lambda close: closed.append(close()))
    eu.replicator.reset()
    assert len(closed) == 1
    assert streamed(tick(eu, [PEER]), Subscribe) == list(range(PARTITIONS))


@pytest.mark.parametrize(("read_s", "reads"), [(CATCH_UP_S * 0.4, [1, 2, 3]), (CATCH_UP_S * 0.6, [1, 2]), (HEARTBEAT_S, [1])])
def test_partitions_that_catch_up_share_a_time_budget_and_take_turns(world, eu, monkeypatch, read_s, reads):
    readers = []

    def seek(sender):
        """Takes time, and leaves the sender behind."""
        readers.append(sender.stream)
        world.now += read_s

    subscribe(eu)
    eu.replicator.receive(PEER, PartitionMessages([(number, Subscribe(number, {}, [])) for number in range(1, 6)]))
    monkeypatch.setattr("agent.documents.replication.sender.Sender.next_message", seek)
    flush(eu)
    assert readers == reads
    flush(eu)
    assert readers[len(reads)] == reads[-1] + 1


@pytest.mark.parametrize(("messages", "spare", "counts"), [(0, 1, [1] * 32), (8, -1, [7, 7, 7, 7, 4]), (8, 0, [8] * 4), (8, 1, [8] * 4)])
def test_envelopes_are_filled_up_to_their_limit(world, eu, monkeypatch, messages, spare, counts):
    monkeypatch.setattr(world.random, "getrandbits", lambda bits: 1)  # all heartbeats then have one size
    subscribe(eu)
    heartbeat_bytes = len(encode(Heartbeat((0, 0), (2, 0), 0, [])))
    monkeypatch.setattr(outbox, "ENVELOPE_BYTES", messages * heartbeat_bytes + spare)
    sent = tick(eu, [PEER])
    assert [len(message.messages) for _, message in sent if isinstance(message, PartitionMessages)] == counts
    assert streamed(sent, Heartbeat) == list(range(PARTITIONS))


# -- trimming and idleness


def trim_all(node):
    for _ in range(PARTITIONS // TRIMS_PER_TICK + 1):
        tick(node)


def test_lone_replica_needs_heartbeats_only_while_a_log_is_due(world, eu):
    write(eu, "mira")
    start = world.now
    assert eu.replicator.needs_heartbeats
    trim_all(eu)
    for age_s, is_due in [(99.0, False), (100.0, True), (101.0, True)]:
        world.now = start + age_s
        assert eu.replicator.needs_heartbeats == is_due
    trim_all(eu)
    assert eu.store.owned[MIRA].query("SELECT * FROM $changes WHERE {scope}") == []


@pytest.mark.parametrize(("idle_s", "reads_logs"), [(99.0, False), (100.0, True)])
def test_logs_are_read_for_trimming_only_when_they_are_due(world, eu, monkeypatch, idle_s, reads_logs):
    trim_all(eu)
    steps = []
    monkeypatch.setattr(partitioned.LogTrimmer, "find_oldest", lambda trimmer: steps.append(trimmer))
    world.now += idle_s
    tick(eu)
    assert len(steps) == (TRIMS_PER_TICK if reads_logs else 0)


def test_replica_with_a_link_or_a_member_needs_heartbeats(eu):
    trim_all(eu)
    link(eu)
    assert eu.replicator.needs_heartbeats
    eu.replicator.links = {}
    eu.replicator.roster.replicas["a"] = known("a")
    assert eu.replicator.needs_heartbeats


def test_follower_needs_heartbeats_until_it_knows_the_roster(follower):
    assert follower.needs_heartbeats
    follower.receive("eu/2", RegionState(NO_OWNERS, {}, {}))
    assert not follower.needs_heartbeats


def test_new_owner_deletes_the_chunks_that_its_predecessor_left(eu):
    trim_all(eu)
    eu.store.owned[MIRA].execute("INSERT INTO $snapshot_chunks VALUES ({part}9, 1, ?)", b"")
    eu.store.commit()
    partition = eu.store.take(MIRA)
    tick(eu)
    assert partition.query("SELECT * FROM $snapshot_chunks WHERE {scope}") == []
