"""What an agent without a replica and a replica send each other: reads, and held queries that the replica answers upon a change."""

from typing import Any, Final

from msgspec import Struct

from agent.consensus.machine.records import Event
from agent.consensus.state.conditions import Condition

LATEST: Final = -1
"""In place of a log index: whatever has been committed so far."""
UPDATE: Final = b"update"
"""The `kind` of a response whose body is an `Update`."""


class KeyChange(Struct, frozen=True, array_like=True, tag="keys"):
    """A key in [start, end) changes after revision `after`."""

    start: bytes
    end: bytes
    after: int
    values: bool


class Hold(Struct, frozen=True, array_like=True):
    """Asks a replica to respond when something happens at or after log index `not_before`, or else after `seconds`."""

    until: Condition | KeyChange
    not_before: int
    seconds: float


class Update(Struct, frozen=True, array_like=True):
    """The response to a held query."""

    index: int = LATEST
    """The log index that the replica has checked."""
    result: Any = None
    """That of a condition."""
    events: tuple[Event, ...] = ()
    revision: int = 0
    """A watch has all events up to this one. If it is compacted, this is the store's revision."""
    oldest: int | None = None
    """Set if the watch's events are compacted."""
    is_progress: bool = False
    """Whether the history moves so fast that the watch's client needs `revision` now."""
    was_held: bool = True
    """False if the replica could not wait, so that the next query should."""

    @property
    def has_news(self) -> bool:
        return self.result is not None or bool(self.events) or self.oldest is not None or self.is_progress


class ReadRequest(Struct, frozen=True, array_like=True):
    """A request for one of the API's read handlers. With `hold`, the replica holds that query instead, and ignores the other fields."""

    operation: str
    name: bytes
    parameters: dict[str, bytes]
    json: bool
    hold: Hold | None = None


class ReadResponse(Struct, frozen=True, array_like=True):
    status: int
    kind: bytes
    body: bytes
    fields: bytes
