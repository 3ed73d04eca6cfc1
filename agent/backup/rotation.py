"""Names the backups in a directory, and deletes those that newer ones have replaced.

An index records each file's source, in the order of saving. Rotation therefore needs neither a clock nor a private key.
"""

import fcntl
import re
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from msgspec import MsgspecError, json

from agent.backup.sources import Source, source_of
from agent.runtime import atomic_file

INDEX: Final = ".pilotfish-sources.json"
GOOD: Final = ".backup"
SUSPECT: Final = ".suspect"
"""The suffix of a backup of a damaged or unready store. Such files displace only each other."""
_DATED_STEM: Final = re.compile(r"pilotfish-\d{8}T\d{6}\.\d{6}Z")


def dated_name(time: float) -> str:
    """Name a backup after a Unix time. The names sort like the times."""
    return f"pilotfish-{datetime.fromtimestamp(time, UTC):%Y%m%dT%H%M%S.%f}Z{GOOD}"


def rotate(newest: Path, source: Source, keep: int | None) -> list[str]:
    """Record a new file, and delete those that `keep` later ones replace.

    Returns the names of the files that stay because they may hold another store. Raises OSError.
    """
    directory = newest.parent
    with (directory / f"{INDEX}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        index = _read_index(directory)
        if newest not in index:  # a simultaneous save has replaced it
            return []
        del index[newest]
        index[newest] = source
        spared = _delete_replaced(index, source, keep) if keep else []
        known = {path.name: found for path, found in index.items() if found is not None}
        atomic_file.write(directory / INDEX, json.encode(known))
    return sorted(spared)


def _read_index(directory: Path) -> dict[Path, Source | None]:
    """Return the files that `save` has named, oldest first. Unrecorded ones count as the oldest."""
    recorded: dict[str, Source] = {}
    with suppress(FileNotFoundError, MsgspecError, UnicodeError):
        recorded = json.decode((directory / INDEX).read_bytes(), type=dict[str, Source])
    files = (path for path in directory.iterdir() if path.suffix in (GOOD, SUSPECT))
    dated = {path.name for path in files if _DATED_STEM.fullmatch(path.stem)}
    names = [*sorted(dated - recorded.keys()), *recorded]
    return {directory / name: recorded.get(name) for name in names if name in dated}


def _delete_replaced(index: dict[Path, Source | None], newest: Source, keep: int) -> list[str]:
    """Delete replaced files, and name the others' files. It reads an unrecorded one only when that is due."""
    spared = []
    kept: list[Path] = []
    for path in reversed(list(index)):
        successors = [index[later] for later in kept if later.suffix in (GOOD, path.suffix)]
        if len(successors) < keep and index[path] is None:
            kept.append(path)
            continue
        source = index[path] = index[path] or source_of(path)
        if source is None or not newest.covers(source):
            spared.append(path.name)
            continue
        covering = sum(later is not None and later.covers(source) for later in successors)
        if covering and covering + successors.count(None) >= keep:
            path.unlink(missing_ok=True)
        else:
            kept.append(path)
    return spared
