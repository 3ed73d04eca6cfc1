"""Records and change events of the key-value store."""

from msgspec import Struct


class Record(Struct, frozen=True, array_like=True, gc=False):
    """An immutable version of a key's value."""

    value: bytes
    create: int
    mod: int
    version: int
    lease: int = 0


class Event(Struct, frozen=True, array_like=True, gc=False):
    """A change to one key. `record` is None for a deletion, and `expired` marks a deletion caused by lease expiry."""

    revision: int
    key: bytes
    record: Record | None = None
    expired: bool = False


Item = tuple[bytes, bytes, int, int, int, int]
"""A record as it appears in outcomes: (key, value, create_revision, mod_revision, version, lease)."""


def item_of(key: bytes, record: Record) -> Item:
    return (key, record.value, record.create, record.mod, record.version, record.lease)
