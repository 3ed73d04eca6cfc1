"""Measures the application's processes and cgroup. These calls block, so they run in a thread."""

import os
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

from agent.runtime.resource_usage import CGROUPS

UNLIMITED: Final = 2**60
"""cgroup v1 shows the absence of a memory limit as a number above this."""


class ProcessProbe:
    """Follows the oldest process that matches a command line or listens on one of `ports`, together with its children."""

    def __init__(self, command: str, ports: Collection[int]) -> None:
        self._command = command
        self._ports = ports
        self._root: psutil.Process | None = None

    def read(self) -> dict[str, float]:
        """Raises LookupError if the application is not visible."""
        try:
            if self._root is None or not self._root.is_running() or self._root.status() == psutil.STATUS_ZOMBIE:
                self._root = self._find()
            found = _measure(self._root) | _working_disk(self._root.pid)
            for group in _cgroups_of(self._root.pid):
                found |= read_cgroup(group)
            return found
        except psutil.Error as error:
            raise LookupError(f"cannot read the application's process: {error}") from None

    def _find(self) -> psutil.Process:
        if self._command:
            found = [one for one in psutil.process_iter(["cmdline"]) if self._command in " ".join(one.info["cmdline"] or ())]
        else:
            listeners = (one for one in psutil.net_connections("tcp") if one.status == psutil.CONN_LISTEN)
            found = [psutil.Process(one.pid) for one in listeners if one.pid and one.laddr and one.laddr.port in self._ports]
        found = [process for process in found if process.pid != os.getpid()]
        if not found:
            raise LookupError("the application's process is not visible; set insights.process or insights.metrics_url")
        root = min(found, key=psutil.Process.create_time)
        with suppress(psutil.Error):
            while (parent := root.parent()) is not None and parent.cmdline() == root.cmdline():  # a pre-fork server's worker
                root = parent
        return root


def _measure(root: psutil.Process) -> dict[str, float]:
    family = [process for process in (root, *root.children(recursive=True)) if process.pid != os.getpid()]
    found = {"started": root.create_time(), "memory": 0.0, "cpu_seconds": 0.0, "cores": float(min(len(family), os.cpu_count() or 1))}
    descriptors = []
    for process in family:
        with suppress(psutil.NoSuchProcess):
            memory = process.memory_info().rss
            with suppress(psutil.AccessDenied, AttributeError):  # both need the application's user, and Linux
                if len(family) > 1:
                    memory = process.memory_full_info().pss  # RSS would count shared pages once per worker
                descriptors.append((process.num_fds(), process.rlimit(psutil.RLIMIT_NOFILE)[0]))
            found["memory"] += memory
            found["cpu_seconds"] += sum(process.cpu_times()[:4])
    if descriptors:
        found["descriptors"], found["descriptors_limit"] = max(descriptors, key=lambda pair: pair[0] / (pair[1] or 1))
    found["memory_limit"] = found["memory"] + psutil.virtual_memory().available
    return found


def _words(path: Path) -> list[str]:
    try:
        return path.read_text(encoding="utf-8", errors="replace").split()
    except OSError:
        return []


def _working_disk(pid: int) -> dict[str, float]:
    """The file system of the working directory, if it is writable. This path also works across mount namespaces."""
    with suppress(OSError):
        disk = os.statvfs(f"/proc/{pid}/cwd")
        if not disk.f_flag & os.ST_RDONLY:
            used = disk.f_blocks - disk.f_bfree
            return {"disk": used * disk.f_frsize, "disk_limit": (used + disk.f_bavail) * disk.f_frsize}
    return {}


def _cgroups_of(pid: int) -> Iterator[Path]:
    """The unified cgroup, and those of the v1 CPU and memory controllers. Another container's are visible only through its root."""
    for line in _words(Path(f"/proc/{pid}/cgroup")):
        controllers, _, path = line.partition(":")[2].partition(":")
        for controller in {"", "cpu", "memory"}.intersection(controllers.split(",")):
            group = CGROUPS / controller / path.strip("/")
            yield group if ".." not in path and group.is_dir() else Path("/proc", str(pid), "root", CGROUPS.relative_to("/"), controller)


def read_cgroup(group: Path) -> dict[str, float]:
    """The limits and counters of a cgroup, v2 or v1. Its working set leaves out the page cache, which the kernel can reclaim."""

    def read(*names: str) -> list[str]:
        return [word for name in names for word in _words(group / name)]

    words = read("cpu.stat", "memory.stat")
    stats = {name.removeprefix("total_"): value for name, value in zip(words[::2], words[1::2], strict=False)}  # v1 lists totals last
    found: dict[str, float] = {}
    with suppress(ValueError, KeyError):
        quota, period = map(float, read("cpu.max") or read("cpu.cfs_quota_us", "cpu.cfs_period_us"))
        if quota > 0:
            found.update(cores=quota / period, periods=float(stats["nr_periods"]), throttled=float(stats["nr_throttled"]))
    with suppress(ValueError, KeyError):
        limit, current = map(float, read("memory.max", "memory.current") or read("memory.limit_in_bytes", "memory.usage_in_bytes"))
        if limit < UNLIMITED:
            found.update(memory_limit=limit, working_set=current - float(stats["inactive_file"]) - float(stats["active_file"]))
    return found
