"""The key prefixes reserved for Pilotfish itself. Ranges are half-open, and an empty end means unbounded."""

from collections.abc import Iterable
from typing import Final

from agent.consensus.machine.sorted_keys import end_of_prefix

LEASE_OWNERS: Final = b"pilotfish/lease-owners/"
BUILT_IN: Final = (b"pilotfish/data/", b"pilotfish/documents/", LEASE_OWNERS, b"pilotfish/objects/", b"pilotfish/terms/")
"""Applications may have stored any other key under pilotfish/, so new system keys must go below one of these."""

_prefixes: tuple[bytes, ...] = BUILT_IN
"""Sorted, and none is a prefix of another."""


def reserve(extra: Iterable[str]) -> None:
    """Set the prefixes that this process reserves besides the built-in ones."""
    global _prefixes
    wanted = {*BUILT_IN, *(prefix.encode() for prefix in extra)}
    _prefixes = tuple(sorted(prefix for prefix in wanted if not prefix.startswith(tuple(wanted - {prefix}))))


def is_system_key(key: bytes) -> bool:
    return key.startswith(_prefixes)


def is_system_range(start: bytes, end: bytes) -> bool:
    return is_system_key(start) and not _subtract(start, end)


def visible_spans(start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
    """The parts of a range that remain without the system's keys, in order.

    A range of system keys alone stays whole: the access guard admits only the coordinator to it.
    """
    return _subtract(start, end) or [(start, end)]


def _subtract(start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
    spans: list[tuple[bytes, bytes]] = []
    for prefix in _prefixes:
        if b"" < end <= prefix:
            break
        if start < prefix:
            spans.append((start, prefix))
        start = max(start, end_of_prefix(prefix))
    return [*spans, (start, end)] if not end or start < end else spans
