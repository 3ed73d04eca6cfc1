"""Detects that the process is close to its memory limit. Replicated keys and rooms in use cannot be evicted, so an operator must act."""

import os
from pathlib import Path
from typing import Final

from agent.runtime.garbage_collection import trim_heap
from agent.runtime.log import Logger

HIGH_SHARE: Final = 0.8
RECOVERED_SHARE: Final = 0.7


class MemoryPressure:
    def __init__(self, log: Logger, statm: Path = Path("/proc/self/statm")) -> None:
        self.limit_bytes = 0
        """0 if there is no limit."""
        self.used_bytes = 0
        """Resident memory without mapped files, which the kernel can reclaim."""
        self.high = False
        self._log = log
        self._statm = statm

    def check(self) -> None:
        if not self.limit_bytes:
            return
        try:
            resident, shared = map(int, self._statm.read_bytes().split()[1:3])
        except OSError:  # not Linux, or out of file descriptors
            return
        self.used_bytes = (resident - shared) * os.sysconf("SC_PAGE_SIZE")
        if self.used_bytes > self.limit_bytes * RECOVERED_SHARE:
            trim_heap()  # large values leave holes in the heap, which still count against the limit
        was_high = self.high
        self.high = self.used_bytes > self.limit_bytes * (RECOVERED_SHARE if was_high else HIGH_SHARE)
        if self.high and not was_high:
            self._log.warning("memory_pressure", **self.usage(), text="the agent is close to its memory limit; run `pilotfish doctor`")
        elif was_high and not self.high:
            self._log.info("memory_pressure_ended", **self.usage())

    def usage(self) -> dict[str, int]:
        return {"used_bytes": self.used_bytes, "limit_bytes": self.limit_bytes}
