"""Remembers when a client last read each document, so that the agent can refuse a stale copy that another handle saves."""

import time
from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

from pilotfish.process import STATE_LOCK

AGE_MAX_S: Final = 600.0
"""A write that comes later than this counts as other work."""
READS_MAX: Final = 10_000


class RecentReads:
    """Thread-safe. Times are Unix times."""

    def __init__(self) -> None:
        self._times: OrderedDict[tuple[str, str], float] = OrderedDict()

    def record(self, collection: str, ids: Iterable[str], read_at: float) -> None:
        with STATE_LOCK:
            for id in ids:
                self._times[collection, id] = read_at
                self._times.move_to_end((collection, id))
            while len(self._times) > READS_MAX:
                self._times.popitem(last=False)

    def latest(self, collection: str, id: str) -> float | None:
        read_at = self._times.get((collection, id), 0.0)
        return read_at if read_at >= time.time() - AGE_MAX_S else None
