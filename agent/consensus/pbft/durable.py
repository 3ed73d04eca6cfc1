"""PBFT state that must survive a crash, stored in `HardState.extra`.

It holds the view, the last stable checkpoint with its proof, and each slot's accepted proposal and prepared certificate. The paper
keeps these in memory (4.2). A batch is stored here only if it cannot be rebuilt from its log entries.
"""

from typing import Final

import msgspec
from msgspec import Struct

from agent.consensus.pbft.messages import NULL, Batch, Checkpoint, Prepared, Proposal, Request, Row
from agent.consensus.pbft.replica_state import ReplicaState
from agent.consensus.pbft.slots import Slot
from agent.consensus.pbft.state import State, render, table_of, with_done
from agent.consensus.replica.log import Entry, Recovered

VERSION = 1


class Mark(Struct, frozen=True, array_like=True):
    """A serialized `State`."""

    seq: int
    index: int
    term: int
    chain: bytes
    table: tuple[Row, ...]
    ended: bool = False


GONE: Final = -1
"""The kind of a request that was executed but whose batch is no longer stored."""


class RequestHeader(Struct, frozen=True, array_like=True):
    """A request of a batch without its commands."""

    origin: int
    number: int
    kind: int
    count: int


class Record(Struct, frozen=True, array_like=True):
    """A serialized slot.

    If `placed`, it has a log position, and `index`, `term` and `chain` describe the state after it. `kept` and `kept_cert` hold the batches
    that cannot be rebuilt from log entries.
    """

    seq: int
    proposal: Proposal | None
    digest: bytes
    view: int
    pieces: tuple[RequestHeader, ...]
    placed: bool
    index: int
    term: int
    chain: bytes
    ended: bool
    decided: bytes
    cert: Prepared | None
    kept: Batch | None
    kept_cert: Batch | None


class Extra(Struct, frozen=True, array_like=True):
    version: int
    view: int
    active: bool
    reserved: int
    stable: Mark
    proof: tuple[Checkpoint, ...]
    records: tuple[Record, ...]
    marks: tuple[Mark, ...]
    incoming: Mark | None


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Extra)


def mark_of(state: State) -> Mark:
    return Mark(state.seq, state.index, state.term, state.chain, state.rows(), state.ended)


def state_of(mark: Mark) -> State:
    return State(mark.seq, mark.index, mark.term, mark.chain, table_of(mark.table), mark.ended)


def record_of(slot: Slot) -> Record:
    batch = slot.batch
    after = slot.after
    pieces: tuple[RequestHeader, ...] = ()
    rebuildable = True
    if batch is not None:
        pieces = tuple(RequestHeader(request.origin, request.number, request.kind, len(request.items)) for request in batch.requests)
        rebuildable = after is not None and len(slot.placed) == len(batch.requests)
    elif after is not None:
        ends = [first for _, _, first in slot.placed[1:]] + [after.index + 1]
        pieces = tuple(
            RequestHeader(origin, number, GONE, end - first) for (origin, number, first), end in zip(slot.placed, ends, strict=True)
        )
    other = slot.cert is not None and slot.cert.digest not in (slot.digest, NULL)
    return Record(
        slot.seq,
        slot.proposal,
        slot.digest,
        0 if batch is None else batch.view,
        pieces,
        after is not None,
        0 if after is None else after.index,
        0 if after is None else after.term,
        b"" if after is None else after.chain,
        after is not None and after.ended,
        slot.decided,
        slot.cert,
        None if rebuildable else batch,
        slot.cert_batch if other else None,
    )


def encode_extra(replica_state: ReplicaState) -> bytes:
    records = tuple(record_of(slot) for slot in replica_state.slots.in_order() if slot.proposal or slot.cert or slot.decided)
    return _encoder.encode(
        Extra(
            VERSION,
            replica_state.view,
            replica_state.active,
            replica_state.reserved,
            mark_of(replica_state.stable),
            replica_state.proof,
            records,
            tuple(map(mark_of, replica_state.marks)),
            None if replica_state.incoming is None else mark_of(replica_state.incoming),
        )
    )


def decode_extra(data: bytes) -> Extra:
    """Decode the persisted state. Raises ValueError if it is malformed or of an unknown version."""
    try:
        extra = _decoder.decode(data)
    except msgspec.MsgspecError as error:
        raise ValueError(f"the replica's state on disk cannot be read: {error}") from None
    if extra.version != VERSION:
        raise ValueError(f"the replica's state on disk is of version {extra.version}, this program knows {VERSION}")
    return extra


def restore(replica_state: ReplicaState, extra: Extra, recovered: Recovered) -> None:
    """Load the persisted state into a new `ReplicaState`. Raises ValueError if it does not match the log."""
    replica_state.view, replica_state.active, replica_state.reserved = extra.view, extra.active, extra.reserved
    replica_state.proof = extra.proof
    replica_state.marks = tuple(map(state_of, extra.marks))
    snapshot = recovered.snapshot.index
    commit = max(recovered.hard.commit, snapshot)
    by_index = {entry.index: entry for entry in recovered.entries}
    replica_state.stable = replica_state.executed = state = state_of(extra.stable)
    replica_state.slots.raise_low(state.seq)
    replica_state.accepted, replica_state.last_checkpoint = state.seq, state.index
    for record in extra.records:
        slot = replica_state.slots.at(record.seq)
        slot.proposal, slot.cert, slot.decided, slot.digest = record.proposal, record.cert, record.decided, record.digest
        slot.batch = record.kept
        if record.placed and record.seq == state.seq + 1:
            _restore_slot(replica_state, slot, record, state, by_index)
            if slot.decided and replica_state.executed is state and (state.index < snapshot or slot.after.index <= commit):  # type: ignore[union-attr]
                replica_state.executed = slot.after  # type: ignore[assignment]
                replica_state.note_end(state.chain, slot.entries)
                if slot.seq % replica_state.config.checkpoint_interval == 0:
                    replica_state.last_checkpoint = replica_state.executed.index
            state = slot.after  # type: ignore[assignment]
            replica_state.accepted = record.seq
        slot.cert_batch = record.kept_cert
        if slot.cert is not None and slot.cert_batch is None and slot.cert.digest == slot.digest:
            slot.cert_batch = slot.batch
    if snapshot > replica_state.executed.index:
        _adopt_snapshot(replica_state, extra, snapshot)
    replica_state.accepted = max(replica_state.accepted, replica_state.executed.seq)
    replica_state.next_seq = replica_state.accepted + 1
    _restore_history(replica_state, recovered)


def _restore_history(replica_state: ReplicaState, recovered: Recovered) -> None:
    snapshot = recovered.snapshot.index
    entries = tuple(entry for entry in recovered.entries if snapshot < entry.index <= replica_state.executed.index)
    if not replica_state.blank and snapshot + len(entries) < replica_state.executed.index:
        raise ValueError(f"the log ends at index {snapshot + len(entries)}, and {replica_state.executed.index} was committed")
    replica_state.history.restart(snapshot + 1)
    replica_state.history.extend(entries)


def _restore_slot(replica_state: ReplicaState, slot: Slot, record: Record, state: State, by_index: dict[int, Entry]) -> None:
    """Restore a slot's log position. A partly executed batch cannot be rebuilt from its entries, so the record holds it whole."""
    if record.kept is not None:
        slot.entries, slot.after, slot.placed = render(state, record.seq, record.kept, replica_state.ends)
        return
    table, index, complete = state.table, state.index, True
    requests, placed = [], []
    for piece in record.pieces:
        table = with_done(table, piece.origin, piece.number)
        placed.append((piece.origin, piece.number, index + 1))
        items = [by_index[i] for i in range(index + 1, index + piece.count + 1) if i in by_index]
        complete = complete and len(items) == piece.count and piece.kind != GONE
        requests.append(Request(piece.origin, piece.number, piece.kind, tuple(entry.data for entry in items)))
        index += piece.count
    slot.batch = Batch(record.view, tuple(requests)) if complete else None
    slot.placed = tuple(placed)
    slot.entries = tuple(by_index[i] for i in range(state.index + 1, record.index + 1) if i in by_index)
    slot.after = State(record.seq, record.index, record.term, record.chain, table, record.ended)


def _adopt_snapshot(replica_state: ReplicaState, extra: Extra, snapshot: int) -> None:
    """Adopt a snapshot that is ahead of the records, because it was fetched or taken just before a crash."""
    known = [*replica_state.marks, *([state_of(extra.incoming)] if extra.incoming is not None else [])]
    state = next((candidate for candidate in known if candidate.index == snapshot), None)
    if state is None:
        # No record describes this snapshot. Keep the earlier votes and fetch the state again.
        replica_state.blank = True
        return
    replica_state.executed = state
    replica_state.marks = (*[mark for mark in replica_state.marks if mark.index != snapshot], state)[-2:]
    replica_state.last_checkpoint = state.index
    replica_state.unplace_below(state.seq)
