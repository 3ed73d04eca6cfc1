"""Makes an exported room readable."""

from msgspec.structs import replace

from agent.core.yjs.content import decode, to_json
from agent.core.yjs.encoding import MalformedError
from agent.documents.queries import Rendered


def with_room_content(document: Rendered, updates: list[bytes]) -> Rendered:
    """Add the field `content` beside the updates, which stay in the export in any case."""
    try:
        content = to_json(decode(updates), lambda: None)
    except (MalformedError, RecursionError, UnicodeError):
        return document
    assert document.value is not None
    return replace(document, value=b'{"content":%b,%b' % (content, document.value[1:]))
