"""Keeps a restored cell unready, and holds its reads, until it has applied the erasures that every other cell knows.

Writes go on, since a late write is merged at its home. A failover does not close the gate: it rarely loses anything.
"""

from functools import partial
from typing import Final

from agent.documents.cells.store import CellStore
from agent.documents.interface.jobs import Replica
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.stored_names import FlagPrefix

_FLAG: Final = FlagPrefix.AWAITS_ERASURES
CLOSED: Final = "has been restored, and has yet to learn the later erasures from every other cell; see `pilotfish cells status`"


def is_closed(cell: CellStore) -> bool:
    return _FLAG in cell.service.state.flags and cell.is_home_region and bool(cell.others)


async def wait_until_open(cell: CellStore, deadline: float) -> None:
    """Raises ApiError at the deadline."""
    if is_closed(cell) and not await cell.service.wait_for(lambda: not is_closed(cell), deadline):
        raise cell.unavailable(CLOSED)


async def note_learned(cell: CellStore, partitions: list[int]) -> None:
    """Record that some of this owner's partitions have every cell's erasures. Call it again while the gate is closed."""
    if partitions and _FLAG in cell.service.state.flags:
        await cell.commit(partitions[0], partial(_add_learned, partitions))


def _add_learned(partitions: list[int], replica: Replica) -> None:
    """If another owner overwrites the flag at the same time, the next call repairs that."""
    store = replica.store
    if _FLAG not in store.flags:
        return
    before = set(map(int, store.flags[_FLAG].split()))
    learned = before | {partition for partition in partitions if not store.replica(partition).erasing}
    if len(learned) == PARTITIONS:
        store.clear_flag(_FLAG)
    elif learned != before:
        store.set_flag(_FLAG, " ".join(map(str, sorted(learned))))
