"""The consensus state after a batch, and the conversion of batches to log entries.

A hash chain over all entries represents the state machine's state. A per-origin window of request numbers prevents duplicate
execution; it generalizes the paper's "last reply" (4.1) to concurrent requests.
"""

from collections.abc import Callable
from hashlib import sha256
from typing import Final

from msgspec import Struct

from agent.consensus.pbft.messages import Batch, Row
from agent.consensus.pbft.wire import table_digest
from agent.consensus.replica.log import EPOCH, Entry

NUMBERS: Final = 256
"""Deduplication window per origin. Older numbers count as executed. `pending_max` keeps fewer than this in flight."""
MASK: Final = (1 << NUMBERS) - 1

Table = dict[int, tuple[int, int]]
Ends = Callable[[bytes], bool]
Placed = tuple[tuple[int, int, int], ...]
"""Which requests a batch executed: origin, number, index of the first entry."""


class State(Struct, frozen=True, gc=False):
    """The state after batch `seq`. `table` is never mutated. Once `ended`, the epoch is over and later batches produce no entries."""

    seq: int
    index: int
    term: int
    chain: bytes
    table: Table
    ended: bool = False

    def rows(self) -> tuple[Row, ...]:
        return tuple((origin, last, bits.to_bytes(NUMBERS // 8, "big")) for origin, (last, bits) in sorted(self.table.items()))

    def body(self) -> tuple[int, int, int, bytes, bytes]:
        """Return the fields that a checkpoint signs."""
        return (self.seq, self.index, self.term, self.chain, table_digest(self.rows()))


def table_of(rows: tuple[Row, ...]) -> Table:
    return {origin: (last, int.from_bytes(bits, "big")) for origin, last, bits in rows}


def genesis(context: bytes, index: int, term: int) -> State:
    """Return an epoch's initial state."""
    return State(0, index, term, sha256(b"genesis %d %d " % (index, term) + context).digest(), {})


def is_done(table: Table, origin: int, number: int) -> bool:
    row = table.get(origin)
    if row is None or number > row[0]:
        return False
    back = row[0] - number
    return back >= NUMBERS or bool(row[1] >> back & 1)


def with_done(table: Table, origin: int, number: int) -> Table:
    last, bits = table.get(origin, (0, 0))
    if number > last:
        last, bits = number, (bits << min(number - last, NUMBERS) | 1) & MASK
    else:
        bits |= 1 << (last - number)
    return {**table, origin: (last, bits)}


def link(chain: bytes, entry: Entry) -> bytes:
    """Extend the hash chain with an entry."""
    head = b"%d %d %d %d " % (entry.term, entry.index, entry.kind, len(entry.data))
    return sha256(chain + head + entry.data).digest()


def never(command: bytes) -> bool:
    return False


def render(state: State, seq: int, batch: Batch, ends: Ends = never) -> tuple[tuple[Entry, ...], State, Placed]:
    """Convert a batch to the log entries that follow `state`. `ends(command)` tells whether an EPOCH command ends the epoch.

    The function is pure, so all correct replicas get the same entries. Already executed requests are skipped. Terms never decrease, even
    when a batch from an earlier view follows one from a later view.
    """
    term = max(state.term, batch.view)
    index, chain, table, ended = state.index, state.chain, state.table, state.ended
    entries: list[Entry] = []
    placed = []
    for request in batch.requests:
        if ended or is_done(table, request.origin, request.number):
            continue
        table = with_done(table, request.origin, request.number)
        placed.append((request.origin, request.number, index + 1))
        for item in request.items:
            index += 1
            entry = Entry(term, index, request.kind, item)
            chain = link(chain, entry)
            entries.append(entry)
            if request.kind == EPOCH and ends(item):
                ended = True
                break
    return tuple(entries), State(seq, index, term if entries else state.term, chain, table, ended), tuple(placed)
