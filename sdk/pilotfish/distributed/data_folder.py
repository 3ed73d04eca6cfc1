"""The folder in which private agents keep their documents, and the locks with which a program's processes share it.

Only one agent can open the documents. Each manager that uses it holds a shared lock on `users.lock`. The agent waits for the exclusive
lock, and exits when it has it. So it outlasts the manager that started it while others remain, and none even if all are killed.
"""

import os
import sqlite3
import sys
import sysconfig
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from hashlib import blake2b
from pathlib import Path
from shlex import quote
from typing import BinaryIO, Final

from pilotfish.errors import AgentUnreachable

if sys.platform != "win32":
    import fcntl

WAIT_S: Final = 90.0
"""For another program's agent to start or to stop."""


def default_path(manager_id: str) -> Path:
    """Return the folder of this project's managers with this ID. Raises RuntimeError if there is none, or the user must choose."""
    project = _project()
    digest = blake2b(os.fsencode(f"{project}\0{manager_id}"), digest_size=8).hexdigest()
    own = _data_home() / "managers" / f"{project.name[:40]}-{digest}"
    shared = _data_home() / "manager"
    if not own.exists() and _has_personas(shared):
        raise RuntimeError(
            f"{shared} has data that version 0.9 stored for all programs, without recording whose it is. "
            f"If it is this program's, run `mkdir -p {quote(str(own.parent))} && mv {quote(str(shared))} {quote(str(own))}`. "
            f"To start without it, run `mkdir -p -m 700 {quote(str(own))}`"
        )
    return own


def _project() -> Path:
    """The folder of the running script. It is the working folder for a module, or for an installed command such as uvicorn."""
    main = sys.modules.get("__main__")
    script = Path(getattr(main, "__file__", "")).absolute()
    is_installed = script.parent.name == "bin" or script.is_relative_to(sysconfig.get_path("purelib"))
    is_script = script.is_file() and getattr(main, "__spec__", None) is None
    return script.parent.resolve() if is_script and not is_installed else Path.cwd()


def _has_personas(folder: Path) -> bool:
    """Tell whether a store of 0.9 may hold memories or emotions. Its manager created one even if it only cached and routed."""
    store = folder / "documents.sqlite"
    if not store.exists():
        return False
    try:
        with closing(sqlite3.connect(f"{store.as_uri()}?mode=ro", uri=True)) as database:
            return bool(database.execute("SELECT 1 FROM partition_documents WHERE collection = 'personas' LIMIT 1").fetchall())
    except sqlite3.Error:
        return True


def _data_home() -> Path:
    """Raises RuntimeError if there is no home folder."""
    chosen = Path(os.environ.get("XDG_DATA_HOME", ""))
    if chosen.is_absolute():
        return chosen / "pilotfish"
    usual = "Library/Application Support" if sys.platform == "darwin" else ".local/share"
    return Path.home() / usual / "pilotfish"


def _try_lock(file: BinaryIO, kind: int) -> bool:
    try:
        fcntl.flock(file, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


class DataFolder:
    """One manager's use of the folder, until `close`. The constructor raises OSError."""

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.users_lock = self.path / "users.lock"
        self._address = self.path / "agent.address"
        self._use = self.users_lock.open("ab")

    @contextmanager
    def joining(self) -> Iterator[None]:
        """Keep the folder's agent running from now on. Within the block, no other manager can start one. Raises AgentUnreachable."""
        with (self.path / "start.lock").open("ab") as starting:
            self._lock(starting, fcntl.LOCK_EX)
            try:
                self._lock(self._use, fcntl.LOCK_SH)
                yield
            finally:
                fcntl.flock(starting, fcntl.LOCK_UN)  # a child that was forked meanwhile would keep it

    def _lock(self, file: BinaryIO, kind: int) -> None:
        deadline = time.monotonic() + WAIT_S
        while not _try_lock(file, kind):
            if time.monotonic() > deadline:
                raise AgentUnreachable(f"another private agent is still starting or stopping in {self.path}", "unreachable")
            time.sleep(0.02)

    @property
    def api(self) -> str:
        """The address of the last agent that opened the documents. Empty if there was none."""
        return self._address.read_text(encoding="utf-8") if self._address.exists() else ""

    def announce(self, api: str) -> None:
        self._address.write_text(api, encoding="utf-8")

    def lock_if_last(self) -> bool:
        """Whether no other manager uses the folder. Then none can begin to before `close`."""
        return _try_lock(self._use, fcntl.LOCK_EX)

    def close(self) -> None:
        self._use.close()
