"""Persists this agent's membership, so it never bootstraps a second group or votes twice.

    consensus/main/standing.json    this
    consensus/main/wal/             the log and the snapshots

If this file refers to a log that is missing, the agent takes a new id and joins as a learner.
"""

import secrets
from pathlib import Path
from typing import Final, Literal

import msgspec
from msgspec import Struct

from agent.runtime import atomic_file

FILE: Final = "standing.json"
WAL: Final = "wal"
BYTES_MAX: Final = 65_536
State = Literal["new", "promised", "founding", "joining", "member"]


class MemberState(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """new: of no group yet. promised: to found one with `voters`, which numbers beyond `floor`. founding, joining: the log is to be made,
    for that group. member: it has been made."""

    format: Literal[1] = 1
    cluster: str
    group: str
    member: int
    state: State = "new"
    group_id: int = 0
    voters: tuple[tuple[str, int], ...] = ()
    floor: int = 0


class MemberStateError(Exception):
    """The file cannot be used; the text says what is wrong and the way out."""


def draw_id() -> int:
    """A member's id, for one life of a log."""
    return secrets.randbelow(2**53 - 1) + 1


def read(folder: Path) -> MemberState | None:
    """None where there is none. Raises StandingError or OSError."""
    path = folder / FILE
    try:
        with path.open("rb") as file:
            content = file.read(BYTES_MAX)
    except FileNotFoundError:
        if (folder / WAL).is_dir() and any((folder / WAL).iterdir()):
            raise MemberStateError(
                f"{path}: is missing, but a log exists: restore it, or move the whole directory away to rejoin as a new member"
            ) from None
        return None
    try:
        return msgspec.json.decode(content, type=MemberState)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise MemberStateError(f"{path}: {error}; restore it, or move the whole directory away to rejoin as a new member") from None


def write(folder: Path, standing: MemberState) -> None:
    """Durable when it returns. Raises OSError."""
    fields = msgspec.structs.asdict(standing)
    if not standing.floor:  # which earlier builds refuse; a member's has none, so they can go on from its folder
        del fields["floor"]
    atomic_file.write(folder / FILE, msgspec.json.format(msgspec.json.encode(fields), indent=2) + b"\n")
