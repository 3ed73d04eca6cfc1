"""Measures CPU and memory use against the container's limits, or the machine's capacity if there are none."""

from time import perf_counter, process_time

import psutil

from agent.runtime.cgroup import Cgroup


class ResourceUsage:
    """Measures a cgroup, by default this process's, if it has a limit."""

    def __init__(self, cgroup: Cgroup | None = None) -> None:
        self._cgroup = cgroup or Cgroup.of()
        self._used_s = self._cgroup.cpu_used_s()
        self._at = perf_counter()
        self._cpu = 0.0
        self.last = (0.0, 0.0)
        """The last result of `read`."""
        psutil.cpu_percent(None)  # the first call only starts the measurement

    def read(self) -> tuple[float, float]:
        """Return CPU utilization since the previous call and memory utilization, as fractions of capacity."""
        self.last = self._read_cpu(), self._read_memory()
        return self.last

    def _read_cpu(self) -> float:
        limit = self._cgroup.cores()
        now = perf_counter()
        used = self._cgroup.cpu_used_s()
        if limit <= 0.0:
            return float(psutil.cpu_percent(None)) / 100.0
        if now - self._at > 0.1:
            self._cpu = max(used - self._used_s, 0.0) / (now - self._at) / limit
            self._used_s, self._at = used, now
        return self._cpu

    def _read_memory(self) -> float:
        cgroup = self._cgroup
        if not (limit := cgroup.memory_limit()):
            return float(psutil.virtual_memory().percent) / 100.0
        # The working set, as the kubelet defines it: the kernel reclaims inactive page cache before it kills anything.
        return max(cgroup.memory_used() - cgroup.stats("memory.stat").get("inactive_file", 0), 0) / limit


class ProcessUsage:
    """CPU and memory use of this process alone."""

    def __init__(self) -> None:
        self._process = psutil.Process()
        self._used_s, self._at = process_time(), perf_counter()

    def cores(self) -> float:
        """Mean CPU use since the previous call."""
        used_s, at = self._used_s, self._at
        self._used_s, self._at = process_time(), perf_counter()
        return (self._used_s - used_s) / max(self._at - at, 0.001)

    def resident_bytes(self) -> int | None:
        """Rounded down to whole MiB, so that reports rarely change. None if unreadable, as when file descriptors run out."""
        try:
            return int(self._process.memory_info().rss) >> 20 << 20
        except (OSError, psutil.Error):
            return None
