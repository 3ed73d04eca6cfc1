"""Measures the application's processes and cgroup. These calls block, so they run in a thread."""

import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

import psutil

from agent.runtime.resource_usage import CGROUPS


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
            return _measure(self._root) | read_cgroup(_cgroup_of(self._root.pid))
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


def _cgroup_of(pid: int) -> Path:
    """Another container's cgroup lies outside the agent's namespace, and is visible only through that container's root."""
    group = next((word[3:] for word in _words(Path(f"/proc/{pid}/cgroup")) if word.startswith("0::")), "..")
    return Path("/proc", str(pid), "root", CGROUPS.relative_to("/")) if ".." in group else CGROUPS / group.strip("/")


def read_cgroup(group: Path) -> dict[str, float]:
    """The limits and counters of a cgroup v2. Its working set leaves out the page cache, which the kernel can reclaim."""
    words = _words(group / "cpu.stat") + _words(group / "memory.stat")
    stats = dict(zip(words[::2], words[1::2], strict=False))
    found: dict[str, float] = {}
    with suppress(ValueError, KeyError):
        quota, period = map(float, _words(group / "cpu.max"))
        found.update(cores=quota / period, periods=float(stats["nr_periods"]), throttled=float(stats["nr_throttled"]))
    with suppress(ValueError, KeyError):
        limit, current = map(float, _words(group / "memory.max") + _words(group / "memory.current"))
        found.update(memory_limit=limit, working_set=current - float(stats["inactive_file"]) - float(stats["active_file"]))
    return found
