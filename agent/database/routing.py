"""The state that the fast path reads: the current map, and the plans made for it."""

from agent.database.postgres.wire import DescriptionTranslator
from agent.database.sql.plan import StatementPlan
from agent.database.sql.shard_map import ShardMap
from agent.database.stats import RouterStats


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
