"""A temporary cgroup whose memory limit the kernel enforces."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from agent.runtime.cgroup import Cgroup


def own_memory_cgroup() -> Path | None:
    """This process's cgroup, if it may create children with memory limits there."""
    for folder in Cgroup.of().folders:
        delegated = folder / "cgroup.subtree_control"
        has_controller = "memory" in delegated.read_text().split() if delegated.exists() else (folder / "memory.limit_in_bytes").exists()
        if has_controller and os.access(folder, os.W_OK):
            return folder
    return None


@contextmanager
def memory_cgroup(parent: Path, limit_bytes: int, name: str = "agent") -> Iterator[tuple[str, ...]]:
    """Create a child of `parent` (v1 or v2), and yield a command prefix that runs a program in it, without swap."""
    if not (parent / "cgroup.procs").exists():
        raise SystemExit(f"{parent} is not a cgroup")
    group = parent / f"pilotfish-{name}-{os.getpid()}"
    group.mkdir()
    try:
        limits = {"memory.max": limit_bytes, "memory.swap.max": 0, "memory.limit_in_bytes": limit_bytes, "memory.swappiness": 0}
        supported = [file for file in limits if (group / file).exists()]
        if not supported:
            raise SystemExit(f"{parent} does not enable the memory controller for its children")
        for file in supported:
            (group / file).write_text(str(limits[file]))
        yield "sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs")
    finally:
        group.rmdir()
