"""Reads the limits and counters of a process's cgroup, v2 or v1. Missing or unreadable values are 0."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

ROOT: Final = Path("/sys/fs/cgroup")
OWN: Final = Path("/proc/self/cgroup")
UNLIMITED: Final = 2**60
"""cgroup v1 shows the absence of a memory limit as a number above this."""


class Cgroup:
    """`folders` holds the unified cgroup and those of the v1 controllers. `ancestors` matter only for the memory limit."""

    def __init__(self, *folders: Path, ancestors: tuple[Path, ...] = ()) -> None:
        self.folders = folders
        self._ancestors = ancestors

    @classmethod
    def of(cls, membership: Path = OWN, root: Path = ROOT, own: Path | None = None) -> Self:
        """From a process's `/proc/PID/cgroup`. In a container, the mount's root may already be its cgroup.

        If the process is another one, `own` is the same file of the caller.
        """
        folders, ancestors = [], []
        own_lines = _words(own or membership)
        for line in _words(membership):
            controllers, _, name = line.partition(":")[2].partition(":")
            for controller in sorted({"", "cpu", "cpuacct", "memory"}.intersection(controllers.split(","))):
                mount = controllers if (root / controllers).is_dir() else controller
                path = Path(name.strip("/"))
                is_listed = (root / mount / path).is_dir()
                is_in_another_container = ".." in path.parts or not (is_listed or line in own_lines)
                if is_in_another_container:  # its cgroup is visible only through that container's root
                    folders.append(membership.parent / "root" / ROOT.relative_to("/") / controller)
                elif is_listed:
                    folders.append(root / mount / path)
                    ancestors += [root / mount / parent for parent in path.parents]
                else:
                    folders.append(root / mount)
        return cls(*dict.fromkeys(folders), ancestors=tuple(ancestors))

    def _read(self, *names: str) -> list[str]:
        return [word for name in names for folder in self.folders for word in _words(f"{folder}/{name}")]

    def _number(self, *names: str) -> int:
        return next((int(word) for word in self._read(*names) if word.isdecimal()), 0)

    def stats(self, file: str) -> dict[str, int]:
        """The counters in `cpu.stat` or `memory.stat`. v1 lists totals last, so they win."""
        words = self._read(file)
        return {name.removeprefix("total_"): int(value) for name, value in zip(words[::2], words[1::2], strict=False) if value.isdecimal()}

    def cores(self) -> float:
        """The CPU limit."""
        with suppress(ValueError, ZeroDivisionError):
            quota, period = map(float, self._read("cpu.max") or self._read("cpu.cfs_quota_us", "cpu.cfs_period_us"))
            return max(quota / period, 0.0)
        return 0.0

    def cpu_used_s(self) -> float:
        return self._number("cpuacct.usage") / 1e9 or self.stats("cpu.stat").get("usage_usec", 0) / 1e6

    def throttled_s(self) -> float:
        stats = self.stats("cpu.stat")
        return stats.get("throttled_usec", 0) / 1e6 or stats.get("throttled_time", 0) / 1e9

    def memory_used(self) -> int:
        """Including the page cache."""
        return self._number("memory.current", "memory.usage_in_bytes")

    def kernel_memory(self) -> tuple[int, int]:
        """The bytes of socket buffers, which v1 does not count against the limit, and of kernel objects."""
        if objects := self._number("memory.kmem.usage_in_bytes"):
            return 0, objects
        stats = self.stats("memory.stat")
        return stats.get("sock", 0), stats.get("slab", 0)

    def memory_limit(self) -> int:
        return min(_memory_limits(self.folders), default=0)

    def effective_memory_limit(self) -> int:
        """The lowest limit of this cgroup and its ancestors."""
        return min(_memory_limits((*self.folders, *self._ancestors)), default=0)


def read_cgroup(cgroup: Cgroup) -> dict[str, float]:
    """The limits that a cgroup has, with their counters. Its working set leaves out the page cache, which the kernel can reclaim."""
    found: dict[str, float] = {}
    if cores := cgroup.cores():
        cpu = cgroup.stats("cpu.stat")
        found.update(cores=cores, periods=cpu.get("nr_periods", 0), throttled=cpu.get("nr_throttled", 0))
    if limit := cgroup.memory_limit():
        memory = cgroup.stats("memory.stat")
        found.update(memory_limit=limit, working_set=cgroup.memory_used() - memory.get("inactive_file", 0) - memory.get("active_file", 0))
    return found


def _memory_limits(folders: tuple[Path, ...]) -> Iterator[int]:
    words = (word for folder in folders for name in ("memory.max", "memory.limit_in_bytes") for word in _words(f"{folder}/{name}"))
    return (int(word) for word in words if word.isdecimal() and int(word) < UNLIMITED)


def _words(path: Path | str) -> list[str]:
    """An idle agent reads dozens of these files a second, so this avoids the cost of `pathlib` and of text files."""
    try:
        with open(path, "rb", buffering=0) as file:
            return file.read().decode(errors="replace").split()
    except OSError:
        return []
