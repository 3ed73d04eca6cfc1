"""The shard map: the schema, each bucket's owner and pending moves. Every shard stores a copy, and the highest version is current."""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Final, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import astuple

from agent.database.sql.errors import NOT_READY, SqlError
from agent.database.sql.hashing import KEY_TYPES

DATA_SCHEMA: Final = "pilotfish_data"
"""Holds a shard's own partitions."""
INTERNAL_SCHEMAS: Final = ("pilotfish", DATA_SCHEMA, "pilotfish_retired")
REVISION: Final = 5
"""Of the SQL functions that this release installs on the shards."""
REVISION_MIN: Final = 4
"""The oldest that routers can serve, so that they may be upgraded before the shards are."""


class Table(Struct, frozen=True):
    columns: dict[str, str]
    """Name to type name, in table order."""
    key: str = ""
    reference: bool = False
    generated: tuple[str, ...] = ()
    key_default: str = ""
    """The expression that generates keys, if any."""
    key_length: int = 0
    """The limit of a varchar key, to which an INSERT cuts trailing spaces."""
    has_sequence: bool = False
    types: dict[str, str] = {}
    """A sharded table's column types as SQL, without domains and length limits."""
    defaults: dict[str, str] = {}
    primary_key: tuple[str, ...] = ()
    widened: bool = False
    """The primary key ends with the shard key, which the user's definition lacks."""

    @property
    def distributed(self) -> bool:
        return bool(self.key) or self.reference

    @property
    def declared_primary_key(self) -> tuple[str, ...]:
        return self.primary_key[:-1] if self.widened else self.primary_key

    @property
    def family(self) -> str:
        return KEY_TYPES[self.columns[self.key]]

    @property
    def stored_columns(self) -> list[str]:
        """The columns that COPY transfers by default."""
        return [name for name in self.columns if name not in self.generated]


class Usage(Struct, frozen=True):
    """What a routine's body, or a relation's query, defaults, policies and triggers may use. Names have no schema."""

    relations: frozenset[str] = frozenset()
    routines: frozenset[str] = frozenset()
    traits: frozenset[str] = frozenset()
    """`dynamic` runs generated SQL, `session` keeps state in the connection, `home` takes locks, `notifies`, `volatile`,
    `supplies_ids` may give the id in a widened primary key, `last_values` has currval or lastval in an expression,
    `sets_sequences` calls setval, and `foreign` is a foreign table.
    """
    settings: frozenset[str] = frozenset()
    """The settings that it may change."""

    def merged(self, other: Usage) -> Usage:
        return Usage(*(mine | theirs for mine, theirs in zip(astuple(self), astuple(other), strict=True)))


class View(Struct, frozen=True):
    definition: str
    """With qualified names."""
    uses_owners_policies: bool = False
    """It reads a table with row security, and is not `security_invoker`."""


class KeyedRoutine(Struct, frozen=True):
    """A routine that uses the sharded rows of only one key."""

    family: str
    argument: int | None = None
    """The position of the argument that has the key. A trigger has its row's."""
    parameter: str = ""
    """That argument's name, if it has one."""


class Schema(Struct, frozen=True):
    version: int = 0
    """Rises with every schema change."""
    revision: int = 0
    last_drop: int = 0
    """The latest version that dropped a sharded or reference table."""
    tables: dict[str, Table] = {}
    """The tables and views in the schema public."""
    views: dict[str, View] = {}
    """Those that read sharded tables."""
    functions: frozenset[str] = frozenset()
    aggregates: frozenset[str] = frozenset()
    volatile: frozenset[str] = frozenset()
    """Volatile and set-returning functions, which a rewrite must not move."""
    unstable: frozenset[str] = frozenset()
    """The volatile functions alone."""
    custom_types: bool = False
    relations: dict[str, Usage] = {}
    routines: dict[str, Usage] = {}
    policies: dict[str, Usage] = {}
    """By reference table."""
    keyed_routines: dict[str, KeyedRoutine] = {}
    guarded: bool = False
    """The shards refuse accesses from server-side code that would see only one of them."""
    sequences: frozenset[str] = frozenset()
    """The interleaved sequences, which every shard draws from."""
    long_indexes: tuple[str, ...] = ()
    """Their copies on partitions are named by a hash."""
    foreign_keys: dict[str, str] = {}
    """By the name, without its number, of the copies that a foreign key has for the partitions that it refers to."""
    catalog_columns: dict[str, tuple[str, ...]] = {}
    origins: dict[str, tuple[int, dict[str, int]]] = {}
    """The home shard's OID and column numbers of each distributed table and view."""
    server_version: int = 0
    """PostgreSQL's major version."""

    @property
    def is_current(self) -> bool:
        """Otherwise `agent.database.migrations` has work to do."""
        return self.revision >= REVISION and self.guarded

    @property
    def can_be_served(self) -> bool:
        return self.revision >= REVISION_MIN and self.guarded

    @property
    def distributed(self) -> list[str]:
        return [name for name, table in self.tables.items() if table.key or table.reference]

    @property
    def read_settings(self) -> frozenset[str]:
        """The custom settings that routines, policies, defaults and views may read. They are stored under a name that no routine has."""
        return self.routines.get("", Usage()).settings

    def sharded_among(self, names: Iterable[str]) -> list[str]:
        return sorted(name for name in names if name in self.tables and self.tables[name].key)

    def usage(self, relations: Iterable[str] = (), routines: Iterable[str] = ()) -> Usage:
        """Everything that these relations and routines use, directly or not, apart from the rows of a trigger's own key."""
        pending = [self.relations.get(name) for name in relations]
        pending += [self._routine_usage(name) for name in routines]
        total = Usage()
        while pending:
            found = pending.pop()
            if found is not None:
                pending += [self.relations.get(name) for name in found.relations - total.relations]
                pending += [self._routine_usage(name) for name in found.routines - total.routines]
                total = total.merged(found)
        return total

    def _routine_usage(self, name: str) -> Usage | None:
        keyed = self.keyed_routines.get(name)
        if keyed is not None and keyed.argument is None:
            return self.usage_beyond_key(name)
        return self.routines.get(name)

    def usage_beyond_key(self, routine: str) -> Usage:
        """What a routine itself uses, other than sharded tables. Their triggers may also change settings."""
        direct = self.routines.get(routine, Usage())
        sharded = self.sharded_among(direct.relations)
        triggered = [name for table in sharded for name in self.relations[table].routines]
        settings = direct.settings.union(*(self.routines[name].settings for name in triggered if name in self.routines))
        return Usage(direct.relations.difference(sharded), direct.routines, direct.traits, settings)

    def unsharded_among(self, names: Iterable[str]) -> set[str]:
        """The relations whose rows only the home shard has."""
        return set(names) - self.sequences - set(self.distributed)

    def policy_needs_home(self, table: str) -> bool:
        """Whether a reference table's policies use unsharded tables, so that only the home shard's copy can be read."""
        direct = self.policies.get(table)
        if direct is None:
            return False
        indirect = self.usage(direct.relations, direct.routines)
        return bool(self.unsharded_among(direct.relations | indirect.relations)) or "dynamic" in indirect.traits

    def is_unstable(self, function: str) -> bool:
        """Whether each call may give another result."""
        return function in self.unstable

    def may_prevent_prepare(self) -> bool:
        """Whether a function or table on the home shard can do something after which PREPARE TRANSACTION fails."""
        return any(usage.traits & {"notifies", "foreign"} for usage in (*self.routines.values(), *self.relations.values()))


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
    distributing: tuple[str, ...] = ()
    """Tables that are being distributed. Statements that use them must wait."""
    adding: bool = False
    """A new shard is copying the reference tables. Writes to them must wait."""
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


def partition_stem(table: str) -> str:
    """Leaves room for a bucket number within PostgreSQL's 63-byte limit."""
    return table if len(table.encode()) <= 56 else blake2b(table.encode(), digest_size=16).hexdigest()


def partition_name(table: str, bucket: int) -> str:
    return f"{partition_stem(table)}${bucket}"
