"""Detects whether other processes still run in the pod, from its sockets and, if shared, its process table.

The agent runs as its own user, so the owner of a socket or process identifies it.
"""

import os
from pathlib import Path
from typing import Final

ESTABLISHED, LISTEN = "01", "0A"
"""States of a socket in /proc/net/tcp (include/net/tcp_states.h)."""
PAUSE: Final = 1
"""The process that holds a pod's shared namespace; it ends last."""


def others_have_sockets(user: int, proc: Path = Path("/proc")) -> bool:
    """Return whether another user has a listening or established socket in this network namespace."""
    for name in ("tcp", "tcp6"):
        try:
            rows = (proc / "net" / name).read_text().splitlines()[1:]
        except OSError:
            continue  # no IPv6
        for row in rows:
            fields = row.split()
            if fields[3] in (ESTABLISHED, LISTEN) and fields[7] != str(user):
                return True
    return False


def others_have_processes(user: int, proc: Path = Path("/proc")) -> bool:
    """Return whether another user has a process. Meaningful only if the pod shares its process namespace."""
    for name in os.listdir(proc):
        if name.isdigit() and int(name) != PAUSE:
            try:
                if (proc / name).stat().st_uid != user:
                    return True
            except OSError:
                continue  # the process has exited
    return False
