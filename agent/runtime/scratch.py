"""Temporary directories for copies of users' data, which must not outlive their command.

A directory is locked while its process lives. What a killed process leaves is therefore safe to
delete, and the next command that uses the same place does so.
"""

import fcntl
import os
import shutil
import signal
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

PREFIX: Final = ".pilotfish-scratch-"
_LOCK: Final = ".lock"


@contextmanager
def directory(parent: Path | None = None) -> Iterator[Path]:
    """Yield a private directory in `parent`, or else in $TMPDIR. Raises OSError."""
    sweep(parent)
    with ExitStack() as cleanup:
        while True:
            path = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent))
            cleanup.callback(shutil.rmtree, path, ignore_errors=True)
            with suppress(FileNotFoundError):  # another process may sweep it until it is locked
                lock = cleanup.enter_context((path / _LOCK).open("ab"))
                fcntl.flock(lock, fcntl.LOCK_EX)
                if (path / _LOCK).exists():
                    break
        yield path


def sweep(parent: Path | None = None) -> None:
    """Delete the directories that this user's dead processes have left."""
    for path in Path(parent or tempfile.gettempdir()).glob(f"{PREFIX}*"):
        with suppress(OSError):  # it is in use, or gone
            if not path.is_symlink() and path.stat().st_uid == os.geteuid():
                with (path / _LOCK).open("ab") as lock:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    shutil.rmtree(path)


@contextmanager
def unwinding_on_signals() -> Iterator[None]:
    """Let SIGTERM and SIGHUP raise SystemExit, so that a stopped command cleans up."""

    def stop(number: int, frame: object) -> None:
        raise SystemExit(128 + number)

    with ExitStack() as cleanup:
        if threading.current_thread() is threading.main_thread():
            for number in (signal.SIGTERM, signal.SIGHUP):
                if signal.getsignal(number) == signal.SIG_DFL:
                    cleanup.callback(signal.signal, number, signal.signal(number, stop))
        yield
