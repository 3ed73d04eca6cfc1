"""Detects that the process is close to its memory limit, and sizes the tables and the byte budget accordingly.

Replicated keys and rooms in use cannot be evicted, so an operator must act on lasting pressure.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from agent.core import table_budget
from agent.core.statuses import MemoryUsage
from agent.runtime.byte_budget import ByteBudget
from agent.runtime.cgroup import Cgroup
from agent.runtime.garbage_collection import trim_heap
from agent.runtime.log import Logger

HIGH_SHARE: Final = 0.8
RECOVERED_SHARE: Final = 0.7
IN_FLIGHT_SHARE: Final = 0.85
"""Messages in flight may fill the memory up to this."""
SOCKET_BYTES_MAX: Final = 5 * 1024
"""The kernel's objects for one socket. Beyond that, its memory is mostly caches that it can reclaim."""


class MemoryPressure:
    def __init__(self, log: Logger, statm: Path = Path("/proc/self/statm"), cgroup: Cgroup | None = None) -> None:
        self.limit_bytes = 0
        """0 if there is no limit."""
        self.used_bytes = 0
        """Resident memory without mapped files, which the kernel can reclaim."""
        self.high = False
        self.tables: dict[str, Sequence[table_budget.Table]] = {}
        """By kind, the tables that share one budget."""
        self._in_flight: ByteBudget | None = None
        self._log = log
        self._statm = statm
        self._cgroup = cgroup

    def steer(self, budget: ByteBudget) -> None:
        """Size the budget by the limit, and from now on by the memory that is free."""
        budget.follow(self.limit_bytes)
        if self.limit_bytes:
            self._in_flight = budget
            budget.measure_free = self._free_bytes

    def _free_bytes(self) -> float:
        self._measure()
        return self.limit_bytes * IN_FLIGHT_SHARE - self.used_bytes

    def check(self) -> None:
        """Call this every second."""
        self._update_pressure()
        total_bytes = table_budget.tables_bytes(self.limit_bytes)
        if self.high:
            total_bytes = int(total_bytes * table_budget.PRESSURE_SHARE)
        table_budget.divide(total_bytes, [table for tables in self.tables.values() for table in tables])

    def _update_pressure(self) -> None:
        if not self._measure():
            return
        is_short = self.used_bytes > self.limit_bytes * RECOVERED_SHARE or (self._in_flight is not None and self._in_flight.is_contended)
        if is_short and trim_heap():  # large values leave holes in the heap, which still count against the limit
            self._measure()
        if self._in_flight is not None:
            self._in_flight.poll()
        was_high = self.high
        self.high = self.used_bytes > self.limit_bytes * (RECOVERED_SHARE if was_high else HIGH_SHARE)
        if self.high and not was_high:
            self._log.warning("memory_pressure", **self.usage(), text="the agent is close to its memory limit; run `pilotfish doctor`")
        elif was_high and not self.high:
            self._log.info("memory_pressure_ended", **self.usage())

    def share(self, sockets: int) -> float:
        """The share of the limit that is in use now, including the kernel's memory for about this many sockets. 0 without a limit."""
        return (self.used_bytes + self._socket_bytes(sockets)) / self.limit_bytes if self._measure() else 0.0

    def _measure(self) -> bool:
        if not self.limit_bytes:
            return False
        with suppress(OSError):  # not Linux, or out of file descriptors
            resident, shared = map(int, self._statm.read_bytes().split()[1:3])
            self.used_bytes = (resident - shared) * os.sysconf("SC_PAGE_SIZE")
        return True

    def _socket_bytes(self, sockets: int) -> int:
        """The kernel charges them to the container. They count only if the container's limit is the agent's."""
        cgroup = self._cgroup = self._cgroup or Cgroup.of()
        if cgroup.memory_limit() != self.limit_bytes:
            return 0
        buffers, objects = cgroup.kernel_memory()
        return buffers + min(objects, sockets * SOCKET_BYTES_MAX)

    def usage(self) -> MemoryUsage:
        return {"used_bytes": self.used_bytes, "limit_bytes": self.limit_bytes}
