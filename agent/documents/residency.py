"""What the store must ask when it is one of several cells. `agent.roleplay.cells` answers. Without cells, nothing here runs."""

from collections.abc import Callable
from typing import Any, Final, Protocol

from agent.core.clocks.vector import Vector
from agent.documents.keys import DocumentKey
from agent.documents.replica import Replica
from agent.documents.store import Need
from agent.runtime.api.errors import NO, ApiError

AT_HOME_PARAMETER: Final = "at_home"
"""Marks the read of a watch that relies on this cell's change streams."""
HELD_WATCH: Final = "held_watch"
CELL_UNAVAILABLE: Final = "cell_unavailable"


def held_watch() -> ApiError:
    """Refuses such a read. Clients never see it: their agent sends the whole long poll to the owner instead."""
    return ApiError(409, HELD_WATCH, "the watched data may be in another cell", NO)


class Residency(Protocol):
    def check_write(self, replica: Replica, key: DocumentKey, subject: str = "") -> None:
        """Raise NotOwnerError, which routes the request again, if the document is in another cell or is leaving. Blocks."""

    def needs_of_check(self, key: DocumentKey, subject: str) -> list[Need]:
        """What `check_write` usually reads, so that the write's batch can load it with the document."""

    def is_away(self, replica: Replica, key: DocumentKey) -> bool:
        """Whether the document's home is another cell. Blocks."""

    async def may_be_outdated(self, key: DocumentKey, delivered: Vector) -> bool:
        """Return whether a document's events must wait, since its new home may have deleted what they contain."""

    async def has_chats_elsewhere(self, prefix: str, deadline: float) -> bool:
        """Return whether other cells may store chats below a name that is at home here."""

    async def classify(self, session: Vector, deadline: float) -> None:
        """Find out which of the session's writes other cells have made."""

    def foreign_part(self, session: Vector) -> dict[str, int]:
        """The writes that are known to be other cells'. A request does not wait for them, and its response repeats them."""

    def spans_cells(self, operation: str) -> bool: ...

    async def gather(self, operation: Any, query: Callable[[list[int]], Any], deadline: float) -> list[Any]:
        """Run an operation that `spans_cells` for all partitions of all cells."""
