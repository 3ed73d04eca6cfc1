"""Measures CPU and memory use against the container's limits, or the machine's capacity if there are none."""

import os
from pathlib import Path
from time import perf_counter, process_time

import psutil

CGROUPS = Path("/sys/fs/cgroup")


class ResourceUsage:
    """Measures usage from cgroup v2 if it has a limit. Tests override `root` and `own`."""

    def __init__(self, root: Path = CGROUPS, own: str | None = None) -> None:
        self._group = root / (own if own is not None else own_cgroup())
        self._used_s = self._cpu_used_s()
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
        limit = self._cpu_limit()
        now = perf_counter()
        used = self._cpu_used_s()
        if limit <= 0.0:
            return float(psutil.cpu_percent(None)) / 100.0
        if now - self._at > 0.1:
            self._cpu = max(used - self._used_s, 0.0) / (now - self._at) / limit
            self._used_s, self._at = used, now
        return self._cpu

    def _cpu_limit(self) -> float:
        """Return the CPU limit in cores, or 0 if there is none."""
        words = self._text("cpu.max").split()
        try:
            return int(words[0]) / int(words[1])
        except (ValueError, IndexError, ZeroDivisionError):
            return 0.0

    def _cpu_used_s(self) -> float:
        return self._stat("cpu.stat", "usage_usec") / 1e6

    def _stat(self, file: str, key: str) -> int:
        for line in self._text(file).splitlines():
            name, _, value = line.partition(" ")
            if name == key and value.isdigit():
                return int(value)
        return 0

    def _read_memory(self) -> float:
        try:
            # The working set, as the kubelet defines it: the kernel reclaims inactive page cache before it kills anything.
            working_set = int(self._text("memory.current")) - self._stat("memory.stat", "inactive_file")
            return max(working_set, 0) / int(self._text("memory.max"))
        except (ValueError, ZeroDivisionError):
            return float(psutil.virtual_memory().percent) / 100.0

    def _text(self, name: str) -> str:
        try:
            return (self._group / name).read_text(encoding="ascii")
        except (OSError, UnicodeDecodeError):
            return ""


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


def own_cgroup() -> str:
    """Return this process's cgroup v2 path relative to the root; empty for the root or without cgroup v2."""
    try:
        lines = Path(f"/proc/{os.getpid()}/cgroup").read_text(encoding="utf-8").splitlines()
    except OSError:
        return ""
    return next((line[3:].strip("/") for line in lines if line.startswith("0::")), "")
