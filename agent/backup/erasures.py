"""The list of erasures and revoked API keys that is kept beside the backups, so that a restore undoes neither.

Several installations may share the file. Each is recognized by the IDs of its replicas: a store keeps the ID of
every replica whose writes it has received, so any two stores with a common history share one.
All calls block, and raise OSError or BackupError.
"""

import fcntl
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import MsgspecError, Struct
from msgspec.json import Decoder, Encoder

from agent.backup import migrations
from agent.backup.archive import BackupError
from agent.runtime import atomic_file

FILE_NAME: Final = "erasures.jsonl"
UNNAMED: Final = ""
"""The installation of the lines that name none. They apply to any backup."""


class Erased(NamedTuple):
    subject: str
    user_only: bool


class Line(Struct, omit_defaults=True):
    """An erasure, a repeat, a revocation, or a header. The last three have the time 0."""

    subject: str
    time: float
    user_only: bool = False
    keys_revoked_at: float = 0.0
    installation: str = UNNAMED
    replicas: list[str] = []
    repeat_at: float = 0.0


@dataclass
class Installation:
    """What one installation has erased and revoked, each with its latest Unix time."""

    replicas: set[str] = field(default_factory=set)
    erasures: dict[Erased, float] = field(default_factory=dict)
    revocations: dict[str, float] = field(default_factory=dict)
    replayed: set[str] = field(default_factory=set)
    """The subjects that a restore has erased in the store. Those lines may have been another installation's."""
    repeats: dict[Erased, float] = field(default_factory=dict)
    """When the erasures that `repeat_after` has scheduled are due."""

    def add(self, line: Line) -> None:
        self.replicas.update(line.replicas)
        erased = Erased(line.subject, line.user_only)
        if line.time > self.erasures.get(erased, 0.0):
            self.erasures[erased] = line.time
        if line.repeat_at > self.repeats.get(erased, 0.0):
            self.repeats[erased] = line.repeat_at
        if line.keys_revoked_at > self.revocations.get(line.subject, 0.0):
            self.revocations[line.subject] = line.keys_revoked_at

    def merge(self, other: Installation) -> None:
        for line in other.lines():
            self.add(line)

    def is_same_as(self, other: Installation) -> bool:
        return not self.replicas.isdisjoint(other.replicas)

    def lines(self, name: str = UNNAMED) -> Iterator[Line]:
        if self.replicas:
            yield Line("", 0, installation=name, replicas=sorted(self.replicas))
        for erased, time in self.erasures.items():
            yield Line(erased.subject, time, erased.user_only, installation=name)
        for erased, time in self.repeats.items():
            if time > self.erasures.get(erased, 0.0):
                yield Line(erased.subject, 0, erased.user_only, installation=name, repeat_at=time)
        for user, time in self.revocations.items():
            yield Line(user, 0, keys_revoked_at=time, installation=name)


def read_list(path: Path) -> dict[str, Installation]:
    """Return a list's installations by name. Lists may be concatenated."""
    try:
        lines = Decoder(Line).decode_lines(path.read_bytes())
    except (MsgspecError, UnicodeError) as error:
        raise BackupError(f"{path}: not a list of erasures: {error}") from None
    installations: dict[str, Installation] = {}
    for line in lines:
        installations.setdefault(line.installation, Installation()).add(line)
    return installations


def extend_list(directory: Path, found: Installation) -> dict[str, Installation]:
    """Add a store's entries, and return the list. It only grows, since the store may have been restored."""
    path = directory / FILE_NAME
    with (directory / f".{FILE_NAME}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        listed = read_list(path) if path.exists() else {}
        names = [name for name, other in listed.items() if other.is_same_as(found)]
        name = min(names or found.replicas, default=UNNAMED)
        own = listed.setdefault(name, Installation())
        for alias in set(names) - {name}:
            own.merge(listed.pop(alias))
        own.merge(found)
        if name != UNNAMED and UNNAMED in listed:
            _claim(listed[UNNAMED], found)
        lines = (line for name, installation in listed.items() for line in installation.lines(name))
        atomic_file.write(path, Encoder().encode_lines(lines))
    return listed


def _claim(unnamed: Installation, own: Installation) -> None:
    """Drop the unnamed lines that turn out to be this installation's, so that they apply to no other."""
    for erased, time in list(unnamed.erasures.items()):
        is_same = migrations.is_unnamed_copy(time, own.erasures.get(erased, 0.0))
        if is_same and erased.subject not in own.replayed:
            del unnamed.erasures[erased]
