"""Shortens and measures garbage collection pauses, which stall every connection.

Start-up creates about 100,000 permanent objects, which took 14 ms to scan. After `gc.freeze`, a full collection takes about 1 ms.
Later long-lived objects, such as a long log or many connections, are frozen after the first slow full collection.
"""

import ctypes
import gc
from time import perf_counter, thread_time
from typing import Any, Final

YOUNG_OBJECTS: Final = 5000
"""Net allocations between young collections. Requests in flight alone exceed Python 3.11's 700, and they leave no cycles."""
WALK_S: Final = 0.002
"""What a full collection that was busy for so long has left is not walked again…"""
AGAIN_S: Final = 900.0
"""…before so long after, in case it has become garbage meanwhile."""


class Collector:
    """Watches the collector of this process."""

    def __init__(self) -> None:
        self.pause_s = 0.0
        "All pauses together."
        self.pause_max_s = 0.0
        self._began = 0.0
        self._began_busy = 0.0
        self._aside_since = 0.0
        gc.callbacks.append(self._watch)

    def settle(self) -> None:
        """After start-up, and after a reload has dropped the old configuration: collect once, and set aside what is left.

        Switches the collector on: start-up goes without it (`agent.app.cli`), since hardly anything made then is garbage.
        """
        gc.unfreeze()
        gc.collect()
        gc.freeze()
        gc.set_threshold(YOUNG_OBJECTS, 2, 7)  # keeps older generations, and so their pauses, about as small as by default
        gc.enable()
        self.pause_max_s = 0.0
        self._aside_since = 0.0

    def look(self) -> None:
        """Now and then: look again through what was set aside since `settle`."""
        if self._aside_since and perf_counter() - self._aside_since >= AGAIN_S:
            pause_max_s = self.pause_max_s
            self.settle()
            self.pause_max_s = pause_max_s

    def close(self) -> None:
        """Stop watching."""
        gc.callbacks.remove(self._watch)

    def as_json(self) -> dict[str, Any]:
        """Collections and the objects that they freed, by generation; pauses; how many objects are set aside; whether it is on."""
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
            self._aside_since = self._aside_since or self._began


def give_back() -> bool:
    """Give the kernel what the C library keeps of freed memory; whether there was any. For after a burst: the more is free, the longer
    it takes (0.1 ms in an agent of 40 MB). Where the C library is not glibc nothing happens."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    return bool(trim(0)) if trim is not None else False
