"""What the router knows about a statement, and how its key values select a shard."""

import re
from typing import Final

from agent.core.sql.hashing import INTEGER, TEXT, hash_bytes, hash_integer

# Statements that run on the shard that `Plan.route` selects.
QUERY: Final = 0
DECLARE: Final = 1
# Statements that run where their cursor is.
FETCH: Final = 2
# Statements that the session executes.
COPY_IN: Final = 3
BEGIN: Final = 4
COMMIT: Final = 5
ROLLBACK: Final = 6
SAVEPOINT: Final = 7
RELEASE: Final = 8
ROLLBACK_TO: Final = 9
SET: Final = 10
RESET: Final = 11
BROADCAST: Final = 12
DEALLOCATE: Final = 13
DISCARD: Final = 14
EMPTY: Final = 15

ANY_SHARD: Final = ""
MANY_SHARDS: Final = "*"

_UUID: Final = re.compile(rb"[0-9a-fA-F]{4}(-?[0-9a-fA-F]{4}){7}")


def decode_key(family: str, value: bytes, oid: int, binary: bool) -> int | bytes | None:
    """A key as PostgreSQL hashes it, or None if its value is uncertain. `oid` is its declared type, or 0."""
    is_text = oid == 25 or oid == 1043 or ((oid == 0 or oid == 705) and not binary)
    if family == INTEGER:
        if not (is_text or oid == 20 or oid == 21 or oid == 23) or len(value) > 20:
            return None
        if binary and not is_text:
            return int.from_bytes(value, "big", signed=True)
        try:
            return int(value)
        except ValueError:
            return None
    if family == TEXT:
        return value if is_text else None
    if oid == 2950 and binary:
        return value
    return bytes.fromhex(value.replace(b"-", b"").decode()) if (is_text or oid == 2950) and _UUID.fullmatch(value) else None


class Arguments:
    """The parameters or extracted literals of one execution. Routing records the last key here, for load statistics."""

    def __init__(self) -> None:
        self.values: list[bytes | None] = []
        self.types: tuple[int, ...] = ()
        self.formats = b""
        """The 16-bit format codes of a Bind message."""
        self.bucket = -1
        self.key: int | bytes = 0

    def is_binary(self, index: int) -> bool:
        return len(self.formats) > 0 and self.formats[1 if len(self.formats) == 2 else 2 * index + 1] != 0


class KeySource:
    """A shard key value: the argument at `index`, or `constant` if the index is negative."""

    def __init__(self, family: str, index: int, constant: bytes | None = None) -> None:
        self.family = family
        self.index = index
        self.constant = constant


class Plan:
    def __init__(self, kind: int, name: str = "", tag: str = "") -> None:
        self.kind = kind
        self.name = name
        """The setting, savepoint, cursor or prepared statement; empty for ALL."""
        self.tag = tag
        """The command tag, if the session sends it."""
        self.value = ""
        self.local = False
        self.chain = False
        self.plain = False
        """A BEGIN, COMMIT or ROLLBACK without options."""
        self.writes = False
        self.keys: list[KeySource] = []
        self.all_buckets = False
        self.needs_home = False
        self.prefers_home = False
        self.needs_primary = False
        self.generates_key = False
        self.replacement = b""
        """SQL to send instead of the client's."""
        self.key_hint = ""

    def is_reusable(self) -> bool:
        """Whether the plan holds for every statement of the same shape."""
        return (self.kind == QUERY or self.plain) and not self.replacement and all(key.constant is None for key in self.keys)

    def route(self, arguments: Arguments, owners: tuple[str, ...], home: str) -> str:
        """The shard that holds all rows the statement can touch, ANY_SHARD or MANY_SHARDS."""
        if self.all_buckets:
            return _sole_owner(owners, home)
        shard = home if self.needs_home else ANY_SHARD
        for source in self.keys:
            index = source.index
            if index >= len(arguments.values):
                return _sole_owner(owners, home)
            value = source.constant if index < 0 else arguments.values[index]
            if value is None:
                continue  # NULL matches no row
            oid = arguments.types[index] if 0 <= index < len(arguments.types) else 0
            key = decode_key(source.family, value, oid, index >= 0 and arguments.is_binary(index))
            if key is None:
                return _sole_owner(owners, home)
            arguments.key = key
            arguments.bucket = (hash_integer(key) if isinstance(key, int) else hash_bytes(key)) % len(owners)
            owner = owners[arguments.bucket]
            if shard and shard != owner:
                return MANY_SHARDS
            shard = owner
        return shard


def _sole_owner(owners: tuple[str, ...], home: str) -> str:
    return home if owners.count(home) == len(owners) else MANY_SHARDS
