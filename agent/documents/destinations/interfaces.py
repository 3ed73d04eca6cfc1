"""What a sink gets, and what it reports."""

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple, Protocol

TIMEOUT_S: Final = 15.0
"""Of one attempt."""
NOT_SENT: Final = 0
"""Stands for the status of a failed connection."""


class IndexUpdate(NamedTuple):
    """An event's effect on the entries that a search index has under the event's key."""

    entries: Mapping[str, Mapping[str, Any] | None]
    """By a name that is unique under the key. None deletes the entry."""
    keep_only: Sequence[str] | None = None
    """If set, the key's entries with other names are deleted first."""
    is_append_only: bool = False
    """The entries never change, so a data stream can hold them."""


class Message(NamedTuple):
    id: str
    """The same in a retry."""
    type: str
    key: str
    """Messages with the same key must stay in order."""
    body: bytes
    """JSON."""
    index_update: IndexUpdate | None = None
    """Required by a search index, which stores this instead of the body."""


class Attempt(NamedTuple):
    """Every sink reports its result as the HTTP status that a webhook would answer."""

    status: int
    problem: str = ""
    """For the log and the destination's status, so without credentials or users' data."""
    pause_s: float = 0.0
    """How long the server has asked the sender to stop."""


ACCEPTED: Final = Attempt(200)


class Sink(Protocol):
    async def send(self, message: Message) -> Attempt:
        """Make one attempt, which succeeds only once the server has confirmed it. The caller limits its time."""
        ...

    async def close(self) -> None: ...


def is_accepted(status: int) -> bool:
    return 200 <= status < 300


def iso_timestamp(unix_time: float) -> str:
    return datetime.fromtimestamp(unix_time, UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")
