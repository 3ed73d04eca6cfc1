"""Shortens and measures garbage collection pauses, which stall every connection.

Start-up creates about 100,000 permanent objects, which took 14 ms to scan. After `gc.freeze`, a full collection takes about 1 ms.
Later long-lived objects, such as a long log or many connections, are frozen after the first slow full collection.
"""

import ctypes
import gc
import sys
from time import perf_counter, thread_time
from typing import Final

from agent.core.statuses import CollectorStatus

YOUNG_OBJECTS: Final = 5000
"""Net allocations between young collections. Requests in flight alone can exceed Python's default, and they leave no cycles."""
WALK_S: Final = 0.002
"""If a full collection takes this long, its survivors are frozen."""
AGAIN_S: Final = 900.0
"""Frozen objects are rescanned after this long, in case they have become garbage."""
GROWTH_MAX: Final = 1.5
"""A reload that finds the heap this much larger than after the last scan of frozen objects does not wait for the next."""
WARM_BYTES: Final = 4_194_304
_M_ARENA_MAX: Final = -8


class Collector:
    """Tunes and monitors this process's garbage collector."""

    def __init__(self) -> None:
        self.pause_s = 0.0
        """Total pause time."""
        self.pause_max_s = 0.0
        self._began = 0.0
        self._began_busy = 0.0
        self._frozen_since = 0.0
        self._settled_blocks = 0
        gc.callbacks.append(self._watch)
        share_one_heap()

    def start(self) -> None:
        """Freeze the start-up objects and enable the collector, which is off until now.

        Start-up leaves little garbage, so the scan for it waits for `poll` instead of delaying readiness.
        """
        gc.freeze()
        gc.set_threshold(YOUNG_OBJECTS, 2, 2)  # a full collection then meets at most 60,000 new objects, which bounds its pause
        gc.enable()
        self.pause_max_s = 0.0
        self._frozen_since = perf_counter()
        self._settled_blocks = sys.getallocatedblocks()
        keep_heap_warm()

    def on_reload(self) -> None:
        """The replaced configuration may be frozen garbage. A scan stalls all traffic, so it waits for `poll` unless memory is at stake."""
        if sys.getallocatedblocks() > self._settled_blocks * GROWTH_MAX:
            self.settle()
        else:
            self._frozen_since = self._frozen_since or perf_counter()

    def settle(self) -> None:
        """Collect once and freeze the survivors."""
        gc.unfreeze()
        gc.collect()
        pause_max_s = self.pause_max_s
        self.start()
        self.pause_max_s = pause_max_s
        self._frozen_since = 0.0

    def poll(self) -> None:
        """Rescan objects frozen since `settle`, if that is due. Call this periodically."""
        if self._frozen_since and perf_counter() - self._frozen_since >= AGAIN_S:
            self.settle()

    def close(self) -> None:
        """Stop watching."""
        gc.callbacks.remove(self._watch)

    def as_json(self) -> CollectorStatus:
        """Return collections and freed objects by generation, pause times, the frozen count and whether collection is enabled."""
        stats = gc.get_stats()
        return {
            "collections": [generation["collections"] for generation in stats],
            "collected": [generation["collected"] for generation in stats],
            "pause_s": round(self.pause_s, 6),
            "pause_max_s": round(self.pause_max_s, 6),
            "frozen": gc.get_freeze_count(),
            "enabled": gc.isenabled(),
        }

    def _watch(self, phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            self._began = perf_counter()
            self._began_busy = thread_time()
            return
        pause_s = perf_counter() - self._began
        self.pause_s += pause_s
        self.pause_max_s = max(self.pause_max_s, pause_s)
        if info["generation"] == 2 and thread_time() - self._began_busy > WALK_S:
            gc.freeze()
            self._frozen_since = self._frozen_since or self._began


def keep_heap_warm() -> None:
    """Stop glibc from returning each large buffer to the kernel and faulting it back in, which cost a fifth of a bulk transfer's CPU time.

    Freeing a mapped block raises its threshold for mapping to that size, and for trimming the heap to twice that.
    """
    bytes(WARM_BYTES)


def share_one_heap() -> None:
    """Stop glibc from giving each new thread a heap of its own. `trim_heap` leaves the free end of those, up to tens of MiB each."""
    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        mallopt(_M_ARENA_MAX, 1)


def trim_heap() -> bool:
    """Return freed heap memory to the kernel after a burst, and report whether there was any.

    The time grows with the amount of free memory (0.1 ms in a 40 MB agent). Does nothing without glibc.
    """
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    return bool(trim(0)) if trim is not None else False
