"""The load that routers report, and the status that operators see."""

from msgspec import Struct

from agent.database.sql.shard_map import Move


class LoadReport(Struct, frozen=True):
    """Statements per second."""

    buckets: list[float]
    keys: dict[str, float]


class ShardStatus(Struct, frozen=True):
    name: str
    up: bool
    home: bool
    draining: bool
    buckets: int
    size_bytes: int
    statements_per_s: float


class PartialTransaction(Struct, frozen=True):
    """A transaction that some of its shards have lost."""

    committed_at: str
    """In ISO 8601, by the router's clock."""
    lost_on: list[str]


class DatabaseStatus(Struct, frozen=True):
    version: int = 0
    shards: list[ShardStatus] = []
    hot_buckets: dict[str, float] = {}
    hot_keys: dict[str, float] = {}
    moves: tuple[Move, ...] = ()
    step: str = ""
    proposed: tuple[Move, ...] = ()
    unfinished: bool = False
    """An operation is running or was interrupted."""
    buckets_moved: int = 0
    last_pause_s: float = 0.0
    error: str = ""
    partial_transactions: int = 0
    """Transactions that a failover or restore has left on only some of their shards."""
    earliest_partial_transactions: list[PartialTransaction] = []
