"""The store's operations that span cells, and the name behind each item of their results.

A moving name has data in two cells. Only the items from its home count, so each operation must tell how to leave the others out.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from agent.documents.interface.service import Rendered
from agent.documents.keys import DocumentKey
from agent.roleplay.cells.names import is_memory, name_in, narrowest_name
from agent.roleplay.chat.personas.model import COLLECTION as PERSONAS

Counts = Callable[[str], bool]
"""Whether a cell's items with this name count. The empty name stands for data that every cell has."""


def _conversation(document_id: str) -> str:
    return narrowest_name(DocumentKey(PERSONAS, document_id))


def _recent(part: Any, counts: Counts) -> Any:
    return replace(part, summaries=[one for one in part.summaries if counts(_conversation(one.public_id))])


def _matches(part: Any, counts: Counts) -> Any:
    return replace(part, matches=[one for one in part.matches if counts(_conversation(one.document))])


def _conversations(part: Any, counts: Counts) -> Any:
    """Items that do not count stay as deleted ones, since their number tells whether more follow."""
    items = []
    for public_id, summary in part.items:
        items.append((public_id, summary if counts(_conversation(public_id)) else None))
    return replace(part, items=items)


def _relationships(part: Any, counts: Counts) -> Any:
    return replace(part, by_user={user: aspects for user, aspects in part.by_user.items() if counts(name_in(user))})


def _indexed(part: Any, counts: Counts) -> Any:
    documents = [(place, one) for place, one in part.documents if counts(narrowest_name(DocumentKey(one.collection, one.id)))]
    return replace(part, documents=documents)


def _exported(part: Any, counts: Counts) -> Any:
    """Documents that do not count stay without a value, since the last one marks the end of the page."""
    documents = []
    for one in part.documents:
        key = DocumentKey(one.collection, one.id)
        # The export merges the copies of a memory by their ID.
        is_wanted = is_memory(key) or counts(narrowest_name(key))
        documents.append(one if is_wanted else Rendered(*key, None, b"[]"))
    return replace(part, documents=documents)


def _unchanged(part: Any, counts: Counts) -> Any:
    return part


class Span(NamedTuple):
    select: Callable[[Any, Counts], Any] = _unchanged
    """Takes one owner's result."""
    may_be_partial: bool = False
    """Whether the request goes on without a cell that is down. One about a user always does, unless that cell is the user's."""

    @property
    def has_items(self) -> bool:
        return self.select is not _unchanged


ERASE: Final = "erase"
CHECK_ERASURE: Final = "erasure"
EXPORT: Final = "export"
INDEX_SCAN: Final = "index.scan"
SPANS: Final = {
    "chats.recent": Span(_recent),
    "chats.search": Span(_matches),
    "conversations": Span(_conversations),
    "personas.relationships": Span(_relationships),
    INDEX_SCAN: Span(_indexed),
    EXPORT: Span(_exported, may_be_partial=True),
    ERASE: Span(),
    CHECK_ERASURE: Span(may_be_partial=True),
    "erasures.wait_in_cell": Span(may_be_partial=True),
    "subject.knows_personas": Span(),
    "subject.has_data": Span(),
    "subject.has_written": Span(may_be_partial=True),
}
"""By the operation's name."""
