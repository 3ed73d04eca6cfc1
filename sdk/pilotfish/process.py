"""What the SDK must know about the process that it is a guest in: forks, and gevent's replacements for threads."""

import _thread
import os
import sys
from importlib import import_module
from typing import Any, Final, Protocol
from weakref import WeakSet

STATE_LOCK: Final = _thread.RLock()
"""Guards what callers share with the SDK's thread. gevent does not replace this kind of lock, so never wait while holding it."""


class ForkAware(Protocol):
    def after_fork(self) -> None:
        """Forget the connections and sessions, which belong to the parent process."""


_fork_aware: Final[WeakSet[ForkAware]] = WeakSet()
_inherited: Final[list[object]] = []
_reset_locks: Final[dict[int, _thread.RLock]] = {}
"""By process ID, since an inherited lock may belong to a thread that the child does not have."""
_process = os.getpid()


def detect_fork() -> None:
    """Handle a fork that bypassed Python's hooks, as uWSGI's does. Workers that shared a connection would swap responses."""
    process = os.getpid()
    if process == _process:
        return
    with _reset_locks.setdefault(process, _thread.RLock()):
        if process != _process:
            _after_fork_in_child()


def reset_after_fork(owner: ForkAware) -> None:
    detect_fork()
    with STATE_LOCK:
        _fork_aware.add(owner)


def leave_to_parent(*objects: object) -> None:
    """Keep inherited objects from being finalized. Closing them would also unregister the parent's sockets from its event loop."""
    _inherited.extend(objects)


def uses_gevent() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def native(module: str, name: str) -> Any:
    """A function of the standard library, as it was before any monkey-patching."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey.get_original(module, name) if monkey is not None else getattr(import_module(module), name)


def _after_fork_in_child() -> None:
    global _process
    STATE_LOCK._at_fork_reinit()  # type: ignore[attr-defined]
    for owner in list(_fork_aware):
        owner.after_fork()
    _process = os.getpid()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=STATE_LOCK.acquire, after_in_parent=STATE_LOCK.release, after_in_child=_after_fork_in_child)
