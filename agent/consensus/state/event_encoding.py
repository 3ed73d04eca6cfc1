"""Encodes watch events as JSON, once for all watchers."""

from typing import Final

from agent.consensus.machine.records import Event
from agent.consensus.state import responses
from agent.consensus.state.record_encoding import record_json
from agent.runtime.api.json_bytes import key_json
from agent.runtime.api.wire import to_json

MEMO_MAX: Final = 1_024
_memo: Final[dict[tuple[int, bytes, bool], tuple[Event, bytes]]] = {}


def _change_json(event: Event, values: bool) -> responses.Change:
    details: responses.ChangeDetails = {"expired": True} if event.expired and event.record is None else {}
    if event.record is None:
        return {**key_json(event.key), **details, "revision": event.revision}
    return {**record_json(event.key, event.record, values), **details, "revision": event.revision}


def event_json(event: Event, values: bool) -> responses.Event:
    return {"type": "delete" if event.record is None else "put", **_change_json(event, values)}


def event_text(event: Event, values: bool) -> bytes:
    """Encode a server-sent event without its `id` line. JSON escapes any line breaks."""
    key = (event.revision, event.key, values)
    cached = _memo.get(key)
    if cached is not None and cached[0] is event:
        return cached[1]
    name = b"delete" if event.record is None else b"put"
    text = b"event: %b\ndata: %b\n\n" % (name, to_json(_change_json(event, values)))
    if len(_memo) >= MEMO_MAX:
        _memo.clear()
    _memo[key] = (event, text)
    return text
