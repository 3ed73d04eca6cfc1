"""Epochs: end conditions, persistence, and validation of peers' messages."""

from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from agent.consensus.modes.core import messages
from agent.consensus.modes.core.cores import maker
from agent.consensus.modes.core.epoch import (
    BATCH_BYTES,
    BYZANTINE,
    ELECTION_MS,
    FAST,
    ORDERED,
    Epoch,
    EpochState,
    StoredEpoch,
    Tuning,
    decode_epoch,
    decode_kept,
    encode_epoch,
    encode_kept,
    epoch_error,
    next_state,
)
from agent.consensus.modes.core.epoch_storage import EpochStorage
from agent.consensus.modes.core.epochs import Epochs
from agent.consensus.pbft.config import PbftConfig
from agent.consensus.pbft.messages import ReadRequest
from agent.consensus.raft import wire as raft_wire
from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.messages import TimeoutNow
from agent.consensus.replica import io
from agent.consensus.replica.log import EPOCH, Entry, Members, Peer, Recovered, SnapshotMeta
from tests.simulators.byzantine.node import Disk

MEMBERS = Members(voters=(1, 2, 3, 4), learners=(5,), peers=tuple(Peer(i, f"n{i}", key=bytes(32)) for i in range(1, 6)))
STATE = EpochState(3, ORDERED, 10, 2, MEMBERS)


@pytest.mark.parametrize(
    ("epoch", "why"),
    [
        (None, "no epoch"),
        (Epoch(3, FAST), "epoch 3, expected 4"),
        (Epoch(5, FAST), "epoch 5, expected 4"),
        (Epoch(4, 3), "mode 3"),
        (Epoch(4, ORDERED, voters=(1, 2, 9)), "no members"),
        (Epoch(4, ORDERED, voters=(2, 1)), "no members"),
        (Epoch(4, BYZANTINE, voters=(1, 2, 3)), "3 voters"),
        (Epoch(4, BYZANTINE), ""),
        (Epoch(4, BYZANTINE, voters=(1, 2, 3, 4, 5)), ""),
    ],
)
def test_epoch_end_conditions(epoch: Epoch | None, why: str) -> None:
    found = epoch_error(epoch, STATE, MEMBERS)
    assert (why in found) if why else not found


def test_epoch_cannot_end_during_a_membership_change() -> None:
    joint = Members(voters=(1, 2, 3), outgoing=(1, 2, 4), peers=MEMBERS.peers)
    assert epoch_error(Epoch(4, FAST), STATE, joint)


def test_next_epoch_takes_voters_from_the_entry_and_keeps_members() -> None:
    after = next_state(Epoch(4, BYZANTINE, voters=(1, 2, 3, 5)), MEMBERS, 20, 3)
    assert (after.number, after.index, after.term) == (4, 20, 3)
    assert after.members.voters == (1, 2, 3, 5) and after.members.learners == (4,)


@given(st.integers(-(2**31), 2**31), st.integers(-(2**31), 2**31))
def test_no_proposal_leaves_the_safe_bounds(batch: int, election: int) -> None:
    found = Tuning(batch, election).bounded()
    assert found.batch_bytes == 0 or BATCH_BYTES[0] <= found.batch_bytes <= BATCH_BYTES[1]
    assert found.election_ms == 0 or ELECTION_MS[0] <= found.election_ms <= ELECTION_MS[1]
    assert found.bounded() == found


def test_epoch_state_round_trips_and_defaults_to_the_first() -> None:
    kept = StoredEpoch(STATE, True, b"inner")
    assert decode_kept(encode_kept(kept), Members()) == kept
    assert decode_kept(b"raft's own", MEMBERS) == StoredEpoch(EpochState(members=MEMBERS), False, b"raft's own")
    with pytest.raises(ValueError, match="cannot be read"):
        decode_kept(encode_kept(kept)[:-3], Members())


@pytest.mark.parametrize(
    "message",
    [
        messages.EpochMessage(7, ORDERED, TimeoutNow(3)),
        messages.EpochMessage(7, BYZANTINE, ReadRequest(3)),
        messages.EpochEnded(STATE),
        messages.EpochRequest(2),
    ],
)
def test_messages_round_trip(message: messages.Message) -> None:
    assert messages.decode(messages.encode(message)) == message


@given(st.binary(max_size=200))
def test_malformed_messages_are_rejected(data: bytes) -> None:
    for head in (b"", messages.TAGGED, messages.OTHER):
        try:
            message = messages.decode(head + data)
        except messages.WireError:
            continue
        assert messages.decode(messages.encode(message)) == message
    epoch = decode_epoch(data)
    assert epoch is None or decode_epoch(encode_epoch(epoch)) == epoch


def alone(mode: int) -> tuple[Epochs, Disk]:
    """The only voter of a group in this mode, as leader."""
    me = Members(voters=(1,), peers=(Peer(1, "n1"),))
    disk = Disk(SnapshotMeta(1, 1, me), b"")
    make = maker(1, b"g", RaftConfig(), PbftConfig(), Random(1), None)
    epochs = Epochs(1, make, disk.recovered()[0], 0.0, EpochState(0, mode, 1, 1, me))
    run(epochs, disk, io.Wake())
    return epochs, disk


def run(epochs: Epochs, disk: Disk, *events: io.Input) -> list[io.Effect]:
    """All resulting effects, with instant disk writes."""
    out: list[io.Effect] = []
    queue = list(events)
    while queue:
        effects = epochs.step(0.0, queue.pop(0))
        out += effects
        for effect in effects:
            if isinstance(effect, io.Persist):
                disk.write(effect)
                queue.append(io.Stored(effect.number))
    return out


def test_a_fast_epoch_is_closed_before_it_is_ended() -> None:
    epochs, disk = alone(FAST)
    effects = run(epochs, disk, io.Propose(((7, encode_epoch(Epoch(1, ORDERED))),), EPOCH))
    ends = [decode_epoch(entry.data) for one in effects if isinstance(one, io.Deliver) for entry in one.entries if entry.kind == EPOCH]
    assert [epoch.close for epoch in ends if epoch is not None] == [True, False]
    assert (epochs.state.number, epochs.mode) == (1, ORDERED)
    assert [one.ticket for one in effects if isinstance(one, io.Proposed)] == [7]
    assert any(isinstance(one, io.TakeSnapshot) and one.index == epochs.state.index for one in effects)


def test_epoch_closure_is_durable() -> None:
    epochs, disk = alone(FAST)
    run(epochs, disk, io.Propose(((0, encode_epoch(Epoch(1, ORDERED, close=True))),), EPOCH))
    assert epochs.state.number == 0
    assert decode_kept(disk.hard.extra, MEMBERS).closed
    assert epochs.is_closed() and not epochs.is_closed(ends_only=True)
    # Late fast-path commands are ordered, and answered after commit.
    effects = run(epochs, disk, io.FastPropose(((8, b"x", (1,)),)))
    assert not epochs.core._context.fast_open  # type: ignore[attr-defined]
    assert [type(one) for one in effects if isinstance(one, io.Proposed | io.FastDecided | io.Refused)] == [io.Proposed]


def test_epoch_resumes_from_its_start_after_a_crash() -> None:
    epochs, disk = alone(ORDERED)
    run(epochs, disk, io.Propose(((7, b"before"),)))
    run(epochs, disk, io.Propose(((8, encode_epoch(Epoch(1, FAST))),), EPOCH))
    run(epochs, disk, io.Propose(((9, b"after"),)))
    make = maker(1, b"g", RaftConfig(), PbftConfig(), Random(1), None)
    again = Epochs(1, make, disk.recovered()[0], 0.0)
    assert again.state == epochs.state
    effects = run(again, disk, io.Wake())
    delivered = [entry for one in effects if isinstance(one, io.Deliver) for entry in one.entries]
    assert [entry.index for entry in delivered] == list(range(2, 2 + len(delivered)))
    assert [entry.data for entry in delivered if entry.kind == 0] == [b"before", b"after"]


def test_commit_index_stops_before_an_unapplied_epoch_end() -> None:
    epoch_storage = EpochStorage(Recovered(io.HardState(1), SnapshotMeta(1, 1, MEMBERS)), None)
    entries = tuple(
        Entry(1, index, kind, data) for index, kind, data in ((2, 0, b"x"), (3, EPOCH, encode_epoch(Epoch(1, FAST))), (4, 1, b""))
    )
    written = epoch_storage.batch(io.Persist(1, io.HardState(1, 0, 4), entries))
    assert written.hard is not None and written.hard.commit == 2
    # Another leader overwrites the entry, so the epoch did not end.
    written = epoch_storage.batch(io.Persist(2, io.HardState(2, 0, 4), (Entry(2, 3, 1, b""), Entry(2, 4, 1, b""))))
    assert written.hard is not None and written.hard.commit == 4
    epoch_storage.batch(io.Persist(3, io.HardState(2, 0, 4), (Entry(2, 5, EPOCH, encode_epoch(Epoch(1, FAST, close=True))),)))
    assert epoch_storage.batch(io.Persist(4, io.HardState(2, 0, 5))).hard == io.HardState(2, 0, 5), (
        "which closes the fast path, and ends nothing"
    )
    assert [epoch_storage.stored(number) for number in (2, 4, 4)] == [2, 4, 4]


def test_logged_epoch_end_is_found_after_restart() -> None:
    epochs, disk = alone(FAST)
    closed = Entry(epochs.core.log.last_term, epochs.commit + 1, EPOCH, encode_epoch(Epoch(1, ORDERED, close=True)))
    disk.write(io.Persist(0, None, (closed,)))
    make = maker(1, b"g", RaftConfig(), PbftConfig(), Random(1), None)
    again = Epochs(1, make, disk.recovered()[0], 0.0)
    assert again.is_closed() and not again.is_closed(ends_only=True)
    again.step(0.0, io.FastPropose(((8, b"x", (1,)),)))
    assert not again.core._context.fast_open  # type: ignore[attr-defined]


def test_tickets_are_forgotten_when_they_are_answered() -> None:
    for mode in (ORDERED, FAST):
        epochs, disk = alone(mode)
        run(epochs, disk, io.Propose(((7, b"a"),)), io.Read(8), io.FastPropose(((9, b"b", (1,)),)), io.Transfer(10), io.Read(11, True))
        assert not epochs._tickets


def test_first_epoch_uses_the_legacy_message_format() -> None:
    message = TimeoutNow(3)
    assert messages.encode(message) == raft_wire.encode(message)
    assert messages.decode(raft_wire.encode(message)) == message
    epochs, disk = alone(ORDERED)
    run(epochs, disk, io.Propose(((8, encode_epoch(Epoch(1, FAST))),), EPOCH))
    told = epochs.step(1.0, io.Receive(2, message))
    assert told == (io.Send(2, messages.EpochEnded(epochs.state)),), "which are of no later one"


@pytest.mark.parametrize("change", [{"mode": 3}, {"number": -1}, {"why": "x" * 201}, {"members": Members()}, {"at_s": -1}])
def test_out_of_bounds_epoch_end_is_rejected(change: dict[str, Any]) -> None:
    with pytest.raises(messages.WireError):
        messages.decode(messages.encode(messages.EpochEnded(replace(STATE, **change))))


def test_a_byzantine_epoch_needs_the_key_of_each_voter_in_the_log() -> None:
    peers = tuple(replace(peer, key=b"") if peer.id == 2 else peer for peer in MEMBERS.peers)
    members = replace(MEMBERS, peers=peers)
    assert epoch_error(Epoch(4, BYZANTINE), STATE, members) == "the group knows no key of n2"
    assert not epoch_error(Epoch(4, BYZANTINE, voters=(1, 3, 4, 5)), STATE, members)
    assert not epoch_error(Epoch(4, ORDERED), STATE, members)


def test_missing_keys_are_reported_in_a_byzantine_epoch() -> None:
    make = maker(1, b"g", RaftConfig(), PbftConfig(), Random(1), None)
    with pytest.raises(ValueError, match="has no keys"):
        make(EpochState(1, BYZANTINE, 10, 2, MEMBERS), Recovered(), 0.0, False, 0)
