"""What the router knows about a statement, and how its key values select a shard."""

import re
from typing import Final

from agent.database.sql.hashing import INTEGER, TEXT, hash_bytes, hash_integer

# Statements that run on the shard that `StatementPlan.route` selects.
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
LISTEN: Final = 16
UNLISTEN: Final = 17
SCHEMA_CHANGE: Final = 18
MAINTENANCE: Final = 19
LOCK: Final = 20

# How long a statement ties the session to its server connection.
UNPINNED: Final = 0
PINNED_WHILE_HELD: Final = 1
"""Until its session locks and cursors are gone."""
PINNED: Final = 2

PARAMETERS_MAX: Final = 65_535
"""What a client can bind. A higher number is a marker of `long_lists`."""

ANY_SHARD: Final = ""
MANY_SHARDS: Final = "*"

# In place of a bucket number.
_NO_ROW: Final = -1
_UNCERTAIN: Final = -2

_UUID: Final = re.compile(rb"[0-9a-fA-F]{4}(-?[0-9a-fA-F]{4}){7}")
_SIMPLE_ARRAY: Final = re.compile(rb'\{(?:(?:[^\s",{}\\]++|"[^",\\]*+")(?:,(?!\})|(?=\})))++\}')

# PostgreSQL's type OIDs.
_UNSPECIFIED: Final = 0
_INT8: Final = 20
_INT2: Final = 21
_INT4: Final = 23
_TEXT: Final = 25
_UNKNOWN: Final = 705
_VARCHAR: Final = 1043
_VOID: Final = 2278
_UUID_OID: Final = 2950
_ELEMENT_TYPES: Final = {
    _UNSPECIFIED: _UNSPECIFIED,
    _UNKNOWN: _UNSPECIFIED,
    1005: _INT2,
    1007: _INT4,
    1016: _INT8,
    1009: _TEXT,
    1015: _VARCHAR,
    2951: _UUID_OID,
}
"""By the OID of the array type."""
_INTEGER_BYTES_MAX: Final = 20


def decode_key(family: str, value: bytes, oid: int, binary: bool) -> int | bytes | None:
    """A key as PostgreSQL hashes it, or None if its value is uncertain. `oid` is its declared type, or 0."""
    is_untyped = oid == _UNSPECIFIED or oid == _UNKNOWN
    is_text = oid == _TEXT or oid == _VARCHAR or (is_untyped and not binary)
    if family == INTEGER:
        is_integer = oid == _INT8 or oid == _INT2 or oid == _INT4
        if not (is_text or is_integer) or len(value) > _INTEGER_BYTES_MAX:
            return None
        if binary and not is_text:
            return int.from_bytes(value, "big", signed=True)
        try:
            return int(value)
        except ValueError:
            return None
    if family == TEXT:
        return value if is_text else None
    is_uuid = oid == _UUID_OID
    if is_uuid and binary:
        return value
    if not (is_text or is_uuid) or not _UUID.fullmatch(value):
        return None
    return bytes.fromhex(value.replace(b"-", b"").decode())


def array_elements(value: bytes, binary: bool) -> tuple[list[bytes | None], int] | None:
    """The elements of a simple one-dimensional array, and their type if it is binary. None for any other value."""
    elements: list[bytes | None] = []
    if not binary:
        if _SIMPLE_ARRAY.fullmatch(value) is None:
            return None
        for item in value[1:-1].split(b","):
            elements.append(None if item.upper() == b"NULL" else item.strip(b'"'))
        return elements, 0
    if len(value) < 20 or value[:4] != b"\0\0\0\1":
        return None
    at = 20
    while at + 4 <= len(value):
        size = int.from_bytes(value[at : at + 4], "big", signed=True)
        elements.append(None if size < 0 else value[at + 4 : at + 4 + size])
        at += 4 + max(size, 0)
    return elements, int.from_bytes(value[8:12], "big")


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
    """A shard key value: the argument at `index`, or `constant` if the index is negative. It may be an array of keys."""

    def __init__(self, family: str, index: int, constant: bytes | None = None, is_array: bool = False) -> None:
        self.is_array = is_array
        self.family = family
        self.index = index
        self.constant = constant
        self.length = 0
        """An INSERT cuts the value to this many characters, if the rest is spaces."""
        self.is_inserted = False
        """A row with a NULL key is stored in bucket 0, whereas a comparison with NULL matches no row."""
        self.shifted: list[tuple[int, KeySource | None]] = []
        """For a function's key argument: the key to use instead if the parameter at each index is void, or None if that is unknown.

        PostgreSQL drops void parameters from a call, so the later arguments move up. pgjdbc sends one for the result of `{? = call f(?)}`.
        """


class StatementPlan:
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
        self.is_select = False
        """A SELECT without writes inside WITH, whose snapshot a server takes at Bind. It may lock rows."""
        self.supplies_ids = False
        """It may give the id in a widened primary key."""
        self.keys: list[KeySource] = []
        self.written_keys: list[KeySource] = []
        """The keys that it writes, if it has a write inside WITH."""
        self.ctid_keys: list[KeySource] = []
        """The keys of the tables whose rows it identifies by ctid. They must be in one bucket."""
        self.one_shard_column = ""
        """A system column that it tests, and that means something on one shard only."""
        self.reference_tables: list[str] = []
        """Those that it may read, also through functions, triggers and policies."""
        self.takes_session_lock = False
        self.all_buckets = False
        self.needs_home = False
        self.prefers_home = False
        self.needs_primary = False
        self.generates_key = False
        self.replacement = b""
        """SQL to send instead of the client's."""
        self.key_hint = ""
        self.uses_rows = False
        """It uses a table that only one shard has in full."""
        self.infers_types = False
        """A text key is also used in another place, which may give its parameter another type."""
        self.scatters = False
        """Each shard can run it unchanged, and the result is the concatenation of theirs."""
        self.needs_barrier = False
        """It is a write that scatters, but only with the condition of `agent.database.cross_shard`."""
        self.limit: KeySource | None = None
        """The LIMIT of a statement that scatters."""
        self.replaceable: list[int] = []
        """The extracted literals that can become parameters."""
        self.copies = False
        """COPY of a sharded table to the client."""
        self.inserts = False
        """An INSERT into a sharded table."""
        self.claims = False
        """It locks the first rows that match, as a job queue does."""
        self.pin = UNPINNED
        self.may_unpin = False
        self.draws = False
        """It may call nextval."""
        self.may_draw_indirectly = False
        """It writes, and a trigger or a default may call nextval."""
        self.drawn_for: list[str] = []
        """The tables that it inserts into, and the sequences that it names in nextval."""
        self.reads_last_value = False
        self.last_values: list[str] = []
        """The sequences that it names in currval, or their tables."""
        self.hidden_last_values: list[str] | None = None
        """Set if a function, view or default may call currval or lastval: the interleaved sequences that such code uses."""
        self.connection_function = ""
        """A function that it calls, whose result differs between the connections to the shards."""
        self.cannot_prepare = False
        self.writes_references = False
        self.locks_references = False
        """It locks rows of reference tables, and may run on any shard."""
        self.runs_generated_sql = False
        self.keyed_routine = ""
        """A function that it calls, which is right only on the shard of its key."""
        self.sets_sequences = False
        self.settings: list[KeySource] = []
        """The names of the settings that it may change as a side effect."""
        self.needs_session = False
        """The session has work to do before or after it."""
        self.tables: list[str] = []
        self.depends_on_literals = False
        self.unknown = False
        """It names a relation or function that the map lacks."""

    def is_reusable(self) -> bool:
        """Whether the plan holds for every statement of the same shape."""
        sources = self.keys + self.settings + ([] if self.limit is None else [self.limit])
        if self.replacement or self.depends_on_literals or self.unknown:
            return False
        return (self.kind == QUERY or self.plain) and all(source.constant is None for source in sources)

    def route(self, arguments: Arguments, owners: tuple[str, ...], home: str) -> str:
        """The shard that holds all rows the statement can touch, ANY_SHARD or MANY_SHARDS."""
        if self.all_buckets:
            return _sole_owner(owners, home)
        shard = home if self.needs_home else ANY_SHARD
        for source in self.keys:
            if source.is_array:
                bucket = _common_bucket(_array_buckets(source, arguments, len(owners)), owners)
            else:
                bucket = _bucket(source, arguments, len(owners))
            if bucket == _UNCERTAIN:
                return _sole_owner(owners, home)
            if bucket != _NO_ROW:
                if shard and shard != owners[bucket]:
                    return MANY_SHARDS
                shard = owners[bucket]
        return shard

    def shards(self, arguments: Arguments, owners: tuple[str, ...]) -> list[str]:
        """The shards whose sharded rows the statement can touch, in the order in which to lock them."""
        found = set(owners) if self.all_buckets else set()
        for source in self.keys:
            if source.is_array:
                buckets = _array_buckets(source, arguments, len(owners))
            else:
                buckets = [_bucket(source, arguments, len(owners))]
            if _UNCERTAIN in buckets:
                found.update(owners)
            else:
                found.update(owners[bucket] for bucket in buckets if bucket != _NO_ROW)
        return sorted(found or set(owners[:1]))


def _bucket(source: KeySource, arguments: Arguments, count: int) -> int:
    for parameter, following in source.shifted:
        if parameter < len(arguments.types) and arguments.types[parameter] == _VOID:
            return _UNCERTAIN if following is None else _bucket(following, arguments, count)
    index = source.index
    if index >= len(arguments.values):
        return _UNCERTAIN
    value = source.constant if index < 0 else arguments.values[index]
    if value is None and source.is_inserted:
        return 0
    if index < 0:
        return _hash(source.family, _stored(value, source.length), 0, binary=False, arguments=arguments, count=count)
    oid = arguments.types[index] if index < len(arguments.types) else 0
    return _hash(source.family, _stored(value, source.length), oid, binary=arguments.is_binary(index), arguments=arguments, count=count)


def _stored(value: bytes | None, length: int) -> bytes | None:
    if length == 0 or value is None or len(value) <= length:
        return value
    return value.decode("utf-8", "replace")[:length].encode()


def _array_buckets(source: KeySource, arguments: Arguments, count: int) -> list[int]:
    index = source.index
    if index >= len(arguments.values):
        return [_UNCERTAIN]
    value = source.constant if index < 0 else arguments.values[index]
    oid = arguments.types[index] if 0 <= index < len(arguments.types) else 0
    binary = index >= 0 and arguments.is_binary(index)
    array = None if value is None else array_elements(value, binary)
    if array is None or oid not in _ELEMENT_TYPES:
        return [_UNCERTAIN]
    elements, binary_type = array
    element_type = binary_type or _ELEMENT_TYPES[oid]
    return [_hash(source.family, element, element_type, binary=binary, arguments=arguments, count=count) for element in elements]


def _common_bucket(buckets: list[int], owners: tuple[str, ...]) -> int:
    """One of the buckets, if they have the same owner."""
    found = [bucket for bucket in buckets if bucket != _NO_ROW]
    if _UNCERTAIN in found or len({owners[bucket] for bucket in found}) > 1:
        return _UNCERTAIN
    return found[0] if found else _NO_ROW


def _hash(family: str, value: bytes | None, oid: int, *, binary: bool, arguments: Arguments, count: int) -> int:
    if value is None:
        return _NO_ROW
    key = decode_key(family, value, oid, binary)
    if key is None:
        return _UNCERTAIN
    arguments.key = key
    arguments.bucket = (hash_integer(key) if isinstance(key, int) else hash_bytes(key)) % count
    return arguments.bucket


def _sole_owner(owners: tuple[str, ...], home: str) -> str:
    return home if owners.count(home) == len(owners) else MANY_SHARDS
