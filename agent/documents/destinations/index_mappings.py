"""The fields of a search index. They are fixed, so that no user's data decides what another's search finds."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec.json import decode, encode

Entry = Mapping[str, Any]

FREE_FORM_TYPES: Final[tuple[Entry, ...]] = (
    {"type": "flat_object"},  # OpenSearch
    {"type": "flattened", "ignore_above": 1024},  # Elasticsearch
    {"type": "object", "enabled": False},
)
"""For objects whose shape the application decides. A server knows at most one of the first two."""
_KEYWORDS: Final = ("key_hash", "type", "collection", "id", "persona", "conversation", "room", "agent", "caller", "action", "decision")
_TEXT: Final = {"type": "text", "fields": {"keyword": {"type": "keyword", "ignore_above": 256}}}
_MESSAGE_TEXTS: Final = ("id", "author", "author_name", "content", "reply_to", "position", "status", "selected", "branch")
_MESSAGE_TIMES: Final = ("time", "edited_at")
_CONTENT: Final = frozenset({"value", "conflicts", "message", "metadata"})
_TERM_BYTES_MAX: Final = 8 * 1024
"""Lucene refuses a term of 32 KiB, and OpenSearch makes one of each free-form value together with its path."""


def mappings(free_form: Entry) -> dict[str, Any]:
    version = {
        **dict.fromkeys(_MESSAGE_TEXTS, _TEXT),
        **{name: {"type": "double"} for name in _MESSAGE_TIMES},
        **dict.fromkeys(("metadata", "payload"), free_form),
    }
    return {
        "date_detection": False,  # one text that looks like a date would make the field refuse all others
        "properties": {
            **{name: {"type": "keyword"} for name in _KEYWORDS},
            **{name: {"type": "date"} for name in ("timestamp", "@timestamp")},
            **{name: {"type": "text"} for name in ("text", "json")},
            **dict.fromkeys(("value", "metadata"), free_form),
            "conflicts": {"dynamic": False, "properties": dict.fromkeys(("path", "reason"), _TEXT)},
            "message": {"dynamic": False, "properties": {**version, "alternatives": {"properties": version}}},
        },
    }


def is_blank(index_mappings: Entry) -> bool:
    """Whether neither an operator nor users' data has given an index any mappings. Placeholders add only `key_hash`."""
    return index_mappings.keys() <= {"properties"} and index_mappings.get("properties", {}).keys() <= {"key_hash"}


def texts_in(value: object) -> Iterator[str]:
    """The strings in a JSON value, for the field `text`."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list):
        for child in value.values() if isinstance(value, dict) else value:
            yield from texts_in(child)


def _is_long(value: object) -> bool:
    return isinstance(value, str) and len(value.encode()) > _TERM_BYTES_MAX


def _without_long_strings(value: object) -> object:
    if isinstance(value, dict):
        return {name: _without_long_strings(child) for name, child in value.items() if not _is_long(name)}
    if isinstance(value, list):
        return [_without_long_strings(child) for child in value]
    return None if _is_long(value) else value


def shortened(entry: Entry) -> Entry:
    """Like `simplified`, but the free-form parts also stay searchable, except for their long strings."""
    content = decode(encode({name: value for name, value in entry.items() if name in _CONTENT}))  # parts of it may be raw JSON
    kept = {name: _without_long_strings(value) for name, value in content.items()}
    plain = simplified(entry)
    if isinstance(message := kept.get("message"), dict):
        kept["message"] = message | plain.get("message", {})
    return {**plain, **kept}


def simplified(entry: Entry) -> Entry:
    """An entry that the index has rejected, with its free-form parts as JSON text. A message keeps the fields that searches use."""
    kept = {name: value for name, value in entry.items() if name not in _CONTENT}
    kept["json"] = encode({name: value for name, value in entry.items() if name in _CONTENT}).decode()
    if message := entry.get("message"):
        texts = {name: message[name] for name in _MESSAGE_TEXTS if isinstance(message.get(name), str)}
        times = {name: message[name] for name in _MESSAGE_TIMES if isinstance(message.get(name), float)}
        kept["message"] = texts | times
    return kept
