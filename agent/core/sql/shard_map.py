"""The shard map: the schema, each bucket's owner and pending moves. Every shard stores a copy, and the highest version is current."""

from hashlib import blake2b
from typing import Final, Literal

import msgspec
from msgspec import Struct

from agent.core.sql.errors import NOT_READY, SqlError
from agent.core.sql.hashing import KEY_TYPES

DATA_SCHEMA: Final = "pilotfish_data"
"""Holds a shard's own partitions."""
QUERY_SCHEMA: Final = "pilotfish_query"
"""Holds the postgres_fdw tables that span all shards."""


class Table(Struct, frozen=True):
    columns: dict[str, str]
    """Name to type name, in table order."""
    key: str = ""
    reference: bool = False
    generated: tuple[str, ...] = ()
    key_default: str = ""
    """The expression that generates keys, if any."""

    @property
    def family(self) -> str:
        return KEY_TYPES[self.columns[self.key]]

    @property
    def stored_columns(self) -> list[str]:
        """The columns that COPY transfers by default."""
        return [name for name in self.columns if name not in self.generated]


class Schema(Struct, frozen=True):
    version: int = 0
    """The number of migrations applied."""
    last_drop: int = 0
    """The latest version that dropped a table."""
    tables: dict[str, Table] = {}
    functions: frozenset[str] = frozenset()
    aggregates: frozenset[str] = frozenset()
    volatile: frozenset[str] = frozenset()
    """Volatile and set-returning functions, which a rewrite must not move."""
    custom_types: bool = False


class Shard(Struct, frozen=True):
    number: int
    """The offset of the shard's sequences. Never reused."""
    url: str
    """Without credentials."""
    draining: bool = False
    min_version: int = 0
    """A server with an older map lacks buckets that were moved to it."""


class Move(Struct, frozen=True):
    buckets: tuple[int, ...]
    source: str
    target: str


class ShardMap(Struct, frozen=True):
    format: Literal[1] = 1
    id: str = ""
    version: int = 0
    home: str = ""
    """The shard that holds the unsharded tables."""
    shards: dict[str, Shard] = {}
    shards_created: int = 0
    owners: tuple[str, ...] = ()
    schema: Schema = Schema()
    moves: tuple[Move, ...] = ()
    step: str = ""
    """The step that the first move has reached."""
    fencing: bool = False
    """Routers must release the fence lock after every transaction."""
    importing: bool = False
    buckets_moved: int = 0
    last_pause_s: float = 0.0
    rebalanced_at: float = 0.0

    def buckets_of(self, shard: str) -> list[int]:
        return [bucket for bucket, owner in enumerate(self.owners) if owner == shard]


def decode_map(document: bytes | str) -> ShardMap:
    try:
        return msgspec.json.decode(document, type=ShardMap)
    except msgspec.DecodeError as error:
        raise SqlError(NOT_READY, f"cannot read the shard map: {error}", "A newer Pilotfish may have written it.") from None


def partition_name(table: str, bucket: int) -> str:
    """Fits PostgreSQL's 63-byte limit."""
    stem = table if len(table.encode()) <= 56 else blake2b(table.encode(), digest_size=16).hexdigest()
    return f"{stem}${bucket}"
