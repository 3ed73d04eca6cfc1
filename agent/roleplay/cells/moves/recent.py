"""Remembers the latest moves, so that a read of all cells notices those that have overtaken it.

Such a read may reach the target before the copy, and the source after the removal. Neither would then report the name.
"""

from collections import OrderedDict
from functools import partial
from itertools import takewhile
from typing import Final

from msgspec import Struct

from agent.documents.interface.owners import Operation
from agent.roleplay.cells.cell import Cell

NAMES_MAX: Final = 10_000
"""More than an owner can move during one request."""


class _Periods(Struct, frozen=True, array_like=True):
    departures_s: float
    arrivals_s: float
    partitions: list[int]


class Moved(Struct, frozen=True, array_like=True):
    """A move is noted just before its commit, which may fail."""

    departed: set[str]
    arrived: set[str]


_RECENT: Final = Operation("cells.move.recent", _Periods, Moved)


class _Times:
    def __init__(self, cell: Cell) -> None:
        self._now = cell.now
        self._by_name: OrderedDict[str, float] = OrderedDict()

    def note(self, name: str) -> None:
        self._by_name[name] = self._now()
        self._by_name.move_to_end(name)
        if len(self._by_name) > NAMES_MAX:
            self._by_name.popitem(last=False)

    def within(self, seconds: float) -> set[str]:
        since = self._now() - seconds
        return set(takewhile(lambda name: self._by_name[name] >= since, reversed(self._by_name)))


class RecentMoves:
    def __init__(self, cell: Cell) -> None:
        self.departures = _Times(cell)
        self.arrivals = _Times(cell)
        self._cell = cell
        cell.forwarder.handle(_RECENT, self._report_here)

    async def in_cell(self, departures_s: float, arrivals_s: float, deadline: float) -> Moved:
        """The names that have left or reached any of this cell's owners in the last seconds."""
        cell = self._cell
        parts = await cell.forwarder.scatter(cell.service.partitions, _RECENT, partial(_Periods, departures_s, arrivals_s), deadline)
        departed = {name for part in parts for name in part.departed}
        arrived = {name for part in parts for name in part.arrived}
        return Moved(departed, arrived)

    async def _report_here(self, periods: _Periods, peer: str) -> Moved:
        return Moved(self.departures.within(periods.departures_s), self.arrivals.within(periods.arrivals_s))
