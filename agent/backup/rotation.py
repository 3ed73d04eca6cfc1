"""Names the backups in a directory, and deletes those that newer ones have replaced."""

import re
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

GOOD: Final = ".backup"
SUSPECT: Final = ".suspect"
"""The suffix of a backup of a damaged or unready store. Such files displace only each other."""
_DATED_STEM: Final = re.compile(r"pilotfish-\d{8}T\d{6}\.\d{6}Z")
_FORMER_SCRATCH: Final = (
    "tmp????????/documents.sqlite",
    "tmp????????/tmp????????/documents.sqlite",
    ".*.backup-????????",
)


def dated_name(time: float) -> str:
    """Name a backup after a Unix time. The names sort like the times."""
    return f"pilotfish-{datetime.fromtimestamp(time, UTC):%Y%m%dT%H%M%S.%f}Z{GOOD}"


def dated_files(directory: Path) -> list[Path]:
    """Return the files that `save` has named, newest first."""
    files = (path for path in directory.iterdir() if path.suffix in (GOOD, SUSPECT))
    return sorted((path for path in files if _DATED_STEM.fullmatch(path.stem)), reverse=True)


def rotate(newest: Path, keep: int, protected: set[str]) -> None:
    """Keep `keep` files like `newest`, and the protected ones. A suspect one goes once all good ones are newer."""
    others = [path for path in dated_files(newest.parent) if path != newest and path.name not in protected]
    alike = [newest, *(path for path in others if path.suffix == newest.suffix)]
    expired = alike[keep:]
    if newest.suffix == GOOD and len(alike) >= keep:
        expired += [path for path in others if path.suffix == SUSPECT and path < alike[keep - 1]]
    for path in expired:
        path.unlink(missing_ok=True)


def former_leftovers(directory: Path) -> list[Path]:
    """Find what looks like the temporary files of an earlier version's interrupted backup."""
    return sorted(path for pattern in _FORMER_SCRATCH for path in directory.glob(pattern))
