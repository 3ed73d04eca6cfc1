"""Settings of the document store."""

import re
from typing import Final, Literal

from msgspec import Struct
from msgspec.structs import force_setattr, replace

from agent.core.units import Duration, Positive, Size
from agent.documents.destinations.config import Destination

Level = Literal["eventual", "causal", "bounded", "strong"]
LEVELS: Final[tuple[Level, ...]] = ("eventual", "causal", "bounded", "strong")
COLLECTION_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}")
COLLECTION_NAME_RULE: Final = "1 to 64 letters, digits, - or _, starting with a letter or digit"
INDEX_FIELDS_MAX: Final = 4
"""With the longest document ID, an index row then still fits PostgreSQL's limit."""


class DocumentCollection(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The policy of one collection. Use the same on every agent."""

    consistency: Level = "causal"
    """The level of requests that name none. With several replicas, conditional writes are `strong` instead."""
    max_staleness: Duration = 5.0
    """At level `bounded`, a request sees every write acknowledged at least this long before it."""
    fallback: Level | None = None
    """The weakest level to fall back to if `consistency` cannot be met in time. Absent: such requests fail."""
    regions: tuple[str, ...] = ()
    """The only regions that may store, serve or relay the collection. Empty: all."""
    named_for_users: bool | None = None
    """Whether a user's export and erasure cover the values without a `subject` in the documents `USER` and `USER/…`. Absent: yes, unless
    the user's ID has only digits. Such values then stay, and the result is not `complete`."""
    resolvers: dict[str, str] = {}
    """Field pattern to the resolver for concurrent register values: `latest`, `min`, `max`, `union`, a `pilotfish.resolvers` entry
    point, or `module:function`."""
    indexes: tuple[str | tuple[str, ...], ...] = ()
    """The fields that queries can use. A list of up to four makes one index for equality on the first ones and a range on the next."""

    @property
    def index_fields(self) -> list[tuple[str, ...]]:
        fields = [(index,) if isinstance(index, str) else index for index in self.indexes]
        return list(dict.fromkeys(fields))


class DocumentWebhook(Destination, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A receiver of changes. One of the replicas that have this entry sends them. Owners that share a database need the same entries."""

    collections: tuple[str, ...] = ()
    """Send changed documents of these collections."""
    conversations: bool = False
    """Send the new, edited and deleted messages of all personas."""
    rooms: bool = False
    """Send the names of changed rooms."""
    prefix: str = ""
    """Only for document IDs, persona names and room names that start with this."""


class DocumentsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Documents that every region can write. Set either `data` or `postgres`, unless `role` is `client`."""

    role: Literal["owner", "client"] = "owner"
    """A `client` stores nothing and needs no database credentials: it forwards requests to its region's owners. Needs `cluster`."""
    data: str = ""
    """The directory of this agent's embedded SQLite replica. A relative path starts at the agent's working directory."""
    postgres: str | tuple[str, ...] = ""
    """The connection string of a PostgreSQL database that the owners of this region share, or a list of databases on separate servers,
    in the same order on every agent. Needs the `postgres` extra."""
    password_file: str | tuple[str, ...] = ""
    """A file that is read for each new PostgreSQL connection, so that credentials can rotate: one for all servers, or a list with one
    for each. It holds a password or token, or a connection string whose user and password are used."""
    bootstrap_expect: Positive | None = None
    """How many replicas, this one included, must all be new or restored before they serve. A PostgreSQL database counts once. Absent: an
    empty store waits until every seed has answered. Set it if the seeds do not lead to every replica."""
    bind: str = ""
    """The `host:port` for replication, secured like the cluster. Empty: a free port on the host of `cluster.bind`."""
    advertise: str = ""
    """The `host:port` at which other agents reach `bind`, if it differs."""
    collections: dict[str, DocumentCollection] = {}
    """Policies by name. Other collections use the defaults."""
    history: Duration = 3600.0
    """How long changes and idempotency keys are kept. A replica that is away for longer catches up from a snapshot."""
    retire_after: Duration = 3600.0
    """Bounded reads and erasures stop waiting for a replica that its own region has not heard from for this long."""
    compare_interval: Duration = 10.0
    """How often an owner compares up to 512 documents or 4 MiB with another replica's copies. 0: never."""
    cache: Size = 32 * 1024 * 1024
    """Approximate memory for documents in use."""
    document_bytes_max: Size = 16 * 1024 * 1024
    """A write that grows a document beyond this size is refused."""
    webhooks: dict[str, DocumentWebhook] = {}
    """Receivers of changes, by name. The name identifies the stored progress."""

    def __post_init__(self) -> None:
        """What the agent records about users' chats stays in the regions of those chats."""
        if chat_regions := self.policy("personas").regions:
            from agent.documents.stored_names import MODEL_USAGE, REFUSED_MESSAGES  # every agent loads this module

            unrestricted = [name for name in (MODEL_USAGE, REFUSED_MESSAGES) if not self.policy(name).regions]
            restricted = {name: replace(self.policy(name), regions=chat_regions) for name in unrestricted}
            force_setattr(self, "collections", self.collections | restricted)

    @property
    def servers(self) -> tuple[str, ...]:
        if isinstance(self.postgres, tuple):
            return self.postgres
        return (self.postgres,) if self.postgres else ()

    def password_file_of(self, server: int) -> str:
        return self.password_file[server] if isinstance(self.password_file, tuple) else self.password_file

    def policy(self, collection: str) -> DocumentCollection:
        return self.collections.get(collection, _DEFAULT_POLICY)

    def allows(self, collection: str, region: str) -> bool:
        regions = self.policy(collection).regions
        return not regions or region in regions

    def relays(self, one: str, other: str) -> frozenset[str] | None:
        """The regions that may carry every collection that these two share. None: any."""
        shared = [policy for policy in self.collections.values() if {one, other} <= {*policy.regions}]
        limits = [frozenset(policy.regions) for policy in shared]
        return frozenset.intersection(*limits) if limits else None


_DEFAULT_POLICY: Final = DocumentCollection()
