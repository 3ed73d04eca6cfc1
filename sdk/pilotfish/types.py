"""Argument and result types. Keys and values are bytes; strings are encoded as UTF-8."""

import base64
import json
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Literal

Octets = bytes | str
Scope = Literal["local", "global"]
Consistency = Literal["linearizable", "lease", "stale"]
"""linearizable: sees every write acknowledged before the read began.
lease: the same without a quorum round trip, relying on the leader's lease and bounded clock drift.
stale: reads the local replica, at most `max_staleness_s` behind if that is given.
"""


def octets(value: Octets) -> bytes:
    """Convert a string or buffer to bytes. Raises TypeError for other types, unlike `bytes(5)`."""
    if isinstance(value, str):
        return value.encode()
    try:
        return bytes(memoryview(value))
    except TypeError:
        raise TypeError(f"found {type(value).__name__}, expected bytes or str") from None


def each_octets(values: Iterable[Octets]) -> list[bytes]:
    """Convert each value to bytes. Raises TypeError if given a single value instead of a collection."""
    if isinstance(values, str | bytes):
        raise TypeError(f"found {values!r}, expected a list")
    return [octets(value) for value in values]


def to_json(name: str, value: Octets) -> dict[str, str]:
    """Encode a value as the JSON field `name` if it is UTF-8, otherwise as `<name>_base64`."""
    data = octets(value)
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(data).decode()}


def from_json(fields: dict[str, Any], name: str) -> bytes:
    """Decode a field written by `to_json`. A missing field gives empty bytes."""
    coded = fields.get(f"{name}_base64")
    return base64.b64decode(coded) if coded is not None else str(fields.get(name, "")).encode()


def tag_names(tags: Iterable[str]) -> tuple[str, ...]:
    """Validate tags. Raises TypeError for a bare string and ValueError for a tag with a comma."""
    if isinstance(tags, str):
        raise TypeError(f"tags: found the string {tags!r}, expected a list of strings")
    found = tuple(tags)
    if any("," in tag for tag in found):
        raise ValueError(f"tags: found {found!r}, expected them without commas")
    return found


@dataclass(frozen=True, slots=True)
class Item:
    """A key with its value and metadata. `version` starts at 1 and grows with each write; `lease` is 0 if there is none."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0

    @property
    def text(self) -> str:
        """The value as text. Raises UnicodeDecodeError."""
        return self.value.decode()

    def json(self) -> Any:
        """The value as JSON. Raises ValueError."""
        return json.loads(self.value)

    @classmethod
    def of(cls, fields: dict[str, Any]) -> "Item":
        return cls(
            from_json(fields, "key"),
            from_json(fields, "value"),
            int(fields.get("create_revision", 0)),
            int(fields.get("mod_revision", 0)),
            int(fields.get("version", 0)),
            int(fields.get("lease", 0)),
        )


@dataclass(frozen=True, slots=True)
class Written:
    """A write's result: the store's new `revision` and the key's new `version`.

    Both are 0 if the write was committed on the fast path and is not ordered yet. `get` returns the final values.
    """

    revision: int
    version: int


@dataclass(frozen=True, slots=True)
class Page:
    """Items in key order as of `revision`. Pass `next` as `after` for the next page; it is None on the last page."""

    items: tuple[Item, ...]
    revision: int
    next: str | None


@dataclass(frozen=True, slots=True)
class Event:
    """A change to a key. For a delete, `item` has only the key, and `expired` means its lease ended. Resume after `revision`."""

    kind: Literal["put", "delete"]
    item: Item
    revision: int
    expired: bool = False


@dataclass(frozen=True, slots=True)
class Holder:
    """A lock's holder or an election's leader, with its fencing `token`."""

    lease: int
    owner: str
    token: int
    value: str = ""

    @classmethod
    def of(cls, fields: Any) -> "Holder | None":
        if not isinstance(fields, dict):
            return None
        value = from_json(fields, "value").decode("utf-8", "replace")
        return cls(int(fields.get("lease", 0)), str(fields.get("owner", "")), int(fields.get("token", 0)), value)


@dataclass(frozen=True, slots=True)
class LeaseInfo:
    """A lease's state by the group's clock, which pauses while there is no leader."""

    id: int
    ttl_s: float
    left_s: float
    keys: tuple[bytes, ...] = ()
