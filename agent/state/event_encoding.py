"""Encodes watch events as JSON, once for all watchers."""

from typing import Any, Final

from agent.core.machine.records import Event
from agent.runtime.api.json_bytes import bytes_json
from agent.runtime.api.wire import to_json
from agent.state.record_encoding import record_json

MEMO_MAX: Final = 1_024
_memo: Final[dict[tuple[int, bytes, bool], tuple[Event, bytes]]] = {}


def event_json(event: Event, values: bool, kind: bool = False) -> dict[str, Any]:
    """Convert an event to JSON. `kind` adds a `type` field, put or delete."""
    document: dict[str, Any] = {"type": "delete" if event.record is None else "put"} if kind else {}
    if event.record is None:
        document.update(bytes_json("key", event.key))
        if event.expired:
            document["expired"] = True
    else:
        document.update(record_json(event.key, event.record, values))
    document["revision"] = event.revision
    return document


def event_text(event: Event, values: bool) -> bytes:
    """Encode a server-sent event without its `id` line. JSON escapes any line breaks."""
    key = (event.revision, event.key, values)
    cached = _memo.get(key)
    if cached is not None and cached[0] is event:
        return cached[1]
    name = b"delete" if event.record is None else b"put"
    text = b"event: %b\ndata: %b\n\n" % (name, to_json(event_json(event, values)))
    if len(_memo) >= MEMO_MAX:
        _memo.clear()
    _memo[key] = (event, text)
    return text
