"""The state that the fast path reads: the current map, and the plans made for it."""

from time import monotonic
from typing import Final

from agent.core.spacesaving import SpaceSaving
from agent.database.postgres.wire import DescriptionTranslator
from agent.database.sql.hashing import UUID
from agent.database.sql.plan import Arguments, StatementPlan
from agent.database.sql.shard_map import ShardMap

BUCKETS_MAX: Final = 1024
_HALF_LIFE_S: Final = 30.0
_SAMPLE_EVERY: Final = 61
_KEY_BYTES_MAX: Final = 100


class RouterStats:
    """A router's counters, and the load report that it derives from them."""

    def __init__(self) -> None:
        self.single_shard = 0
        self.cross_shard = 0
        self.replica = 0
        self.refused = 0
        self.unavailable = 0
        self._counts = [0] * BUCKETS_MAX
        self._rates = [0.0] * BUCKETS_MAX
        self._rated_at = monotonic()
        self._keys = SpaceSaving(128, _HALF_LIFE_S, monotonic())
        self._until_sample = _SAMPLE_EVERY

    def count_single_shard(self, plan: StatementPlan, arguments: Arguments) -> None:
        self.single_shard += 1
        if arguments.bucket >= 0:
            self._counts[arguments.bucket] += 1
            self._until_sample -= 1
            if self._until_sample == 0:
                self._until_sample = _SAMPLE_EVERY
                key = arguments.key
                if isinstance(key, int):
                    text = str(key).encode()
                elif plan.keys[-1].family == UUID:
                    text = key.hex().encode()
                else:
                    text = key
                self._keys.add(text[:_KEY_BYTES_MAX], monotonic(), float(_SAMPLE_EVERY))

    def bucket_rates(self, buckets: int) -> list[float]:
        """Smoothed statements per second."""
        elapsed_s = max(monotonic() - self._rated_at, 0.001)
        self._rated_at += elapsed_s
        kept = 0.5 ** (elapsed_s / _HALF_LIFE_S)
        for bucket in range(buckets):
            self._rates[bucket] = self._rates[bucket] * kept + self._counts[bucket] / elapsed_s * (1 - kept)
            self._counts[bucket] = 0
        return [round(rate, 3) for rate in self._rates[:buckets]]

    def key_rates(self) -> dict[str, float]:
        hottest = self._keys.top(10, monotonic())
        return {hot.key.decode("utf-8", "replace").replace("\0", ""): round(hot.rate - hot.error, 3) for hot in hottest}


class Statement:
    """A client's prepared statement."""

    def __init__(self, sql: bytes, types: tuple[int, ...], plan: StatementPlan, schema_version: int) -> None:
        self.sql = sql
        self.declared_types = types
        self.types = types
        """Includes the types that the server inferred, once the statement has been described."""
        self.plan = plan
        self.schema_version = schema_version
        self.server_name = b""
        """Its name on the servers, once it has run on a single shard."""
        self.columns: list[tuple[bytes, int]] | None = None
        self.row_description = b""
        self.portable = False
        """It is known to need no translation of type OIDs, except in RowDescription."""


class RoutingTable:
    def __init__(self) -> None:
        self.map = ShardMap()
        # Copies of map fields, which compiled code reads directly.
        self.owners: tuple[str, ...] = ()
        self.home = ""
        self.schema_version = -1
        """Changes whenever plans become invalid. It is not the map's number."""
        self.custom_types = False
        self.translators: dict[str, DescriptionTranslator] = {}
        """By shard, from its OIDs to the home shard's."""
        self.plans_by_shape: dict[bytes, StatementPlan] = {}
        self.unnamed_statements: dict[bytes, Statement] = {}
        """By Parse message."""
        self.stats = RouterStats()
