"""Measures the application's processes and cgroup. These calls block, so they run in a thread."""

import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

import psutil

from agent.runtime.cgroup import OWN, Cgroup, read_cgroup


class ProcessProbe:
    """Follows the oldest process that matches a command line or listens on one of `ports`, together with its children."""

    def __init__(self, command: str, ports: Collection[int]) -> None:
        self._command = command
        self._ports = ports
        self._root: psutil.Process | None = None

    def read(self) -> dict[str, float]:
        """Raises LookupError if the application is not visible."""
        try:
            root = self._current()
            return _measure(root) | _working_disk(root.pid) | read_cgroup(self.cgroup())
        except psutil.Error as error:
            raise LookupError(f"cannot read the application's process: {error}") from None

    def cgroup(self) -> Cgroup:
        """Raises LookupError or psutil.Error."""
        return Cgroup.of(Path("/proc", str(self._current().pid), "cgroup"), own=OWN)

    def _current(self) -> psutil.Process:
        if self._root is None or not self._root.is_running() or self._root.status() == psutil.STATUS_ZOMBIE:
            self._root = self._find()
        return self._root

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


def _working_disk(pid: int) -> dict[str, float]:
    """The file system of the working directory, if it is writable. This path also works across mount namespaces."""
    with suppress(OSError):
        disk = os.statvfs(f"/proc/{pid}/cwd")
        if not disk.f_flag & os.ST_RDONLY:
            used = disk.f_blocks - disk.f_bfree
            return {"disk": used * disk.f_frsize, "disk_limit": (used + disk.f_bavail) * disk.f_frsize}
    return {}
