"""Records which messages and alternatives a conversation has lost by deletion, so that no repeated import or late write restores them.

Each leaves a digest of its ID and one of its ID and time, which tell nothing about its text. A new message may reuse the ID.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Final

from agent.core.clocks.hybrid import physical_ms
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Entry
from agent.documents.stored_names import MarkerPath
from agent.roleplay.chat.conversations.stored_message import Alternative

MARKER: Final = MarkerPath.CHAT_DELETED_MESSAGES
DIGEST_BYTES: Final = 8
DIGESTS_MAX: Final = 40_000
MARKERS_MAX: Final = 16
"""Each deletion adds a small marker. Every load of the conversation reads them all, so this many are joined."""


def _digest(version_id: str, time: float = -1.0) -> bytes:
    return blake2b(f"{time:.3f} {version_id}".encode(), digest_size=DIGEST_BYTES).digest()


def record(editor: Editor, versions: Iterable[Alternative]) -> None:
    """Add the versions that an edit deletes. One without any output, such as a failed reply, has nothing that could return."""
    data = b"".join(_digest(one.id, one.time) + _digest(one.id) for one in versions if one.content or one.payload)
    if not data:
        return
    markers = sorted(editor.document.markers(MARKER), key=Entry.order)
    if len(markers) >= MARKERS_MAX:
        editor.drop(markers)
        data = b"".join(marker.value for marker in markers) + data
    editor.mark(MARKER, data[-DIGESTS_MAX * DIGEST_BYTES :])


def includes(document: Document, version_id: str, time: float) -> bool:
    markers = document.markers(MARKER)
    return any(_digest(version_id, time) in marker.value for marker in markers)


def deleted_ms(document: Document, version_id: str) -> int:
    """Return a Unix time that is not before the ID's last deletion, or 0 if there was none."""
    digest = _digest(version_id)
    return max((physical_ms(marker.stamp) for marker in document.markers(MARKER) if digest in marker.value), default=0)
