"""Remembers which fields of shared documents erasures have just changed. It lives in memory, so a restart forgets them."""

from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

from agent.documents.crdt.entries import FieldPath
from agent.documents.keys import DocumentKey

DOCUMENTS_MAX: Final = 10_000
FIELDS_MAX: Final = 100
"""Of one document. One is enough to recognize a stale copy."""


class ErasedFields:
    def __init__(self) -> None:
        self._times: OrderedDict[DocumentKey, dict[FieldPath, float]] = OrderedDict()

    def record(self, key: DocumentKey, paths: Iterable[FieldPath], now: float) -> None:
        times = self._times.pop(key, {})
        for path in paths:
            times.pop(path, None)
            times[path] = now
        self._times[key] = dict(list(times.items())[-FIELDS_MAX:])
        if len(self._times) > DOCUMENTS_MAX:
            self._times.popitem(last=False)

    def any_in(self, key: DocumentKey, value: object, since: float) -> bool:
        """Whether the value has a field that an erasure has changed since that time."""
        return any(erased_at >= since and _has_field(value, path) for path, erased_at in self._times.get(key, {}).items())


def _has_field(value: object, path: FieldPath) -> bool:
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value is not None
