"""Result types of the object cache, and the protocols that it depends on."""

from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple, Protocol

from agent.cache.objects.core.guards import PendingRead, TrackingToken
from agent.cache.objects.core.item import Item
from agent.cache.objects.core.record import Record
from agent.cache.objects.core.version import Version
from agent.cache.redis.interfaces import Key

L1: Final = "l1"
PEER: Final = "peer"
L2: Final = "l2"
L3: Final = "l3"
STALE: Final = "stale"
MISS: Final = "miss"
LAYERS: Final = (L1, PEER, L2, L3, STALE, MISS)

Observer = Callable[[str, bytes, str, int, int], None]
"""Called for each read with the namespace, key, serving layer (`LAYERS`), value size and load time in ms."""


class Write(NamedTuple):
    """A write to announce. `is_degraded` means that a tier has not taken it."""

    namespace: str
    key: bytes
    version: Version
    affinity: str
    is_fill: bool = False
    is_degraded: bool = False
    is_delete: bool = False


Written = Callable[[Write], "Awaitable[str] | None"]
"""Called once the tiers have a write. Its result is awaited before responding, and gives the reason if other regions could not be
notified yet."""
Purged = Callable[[str, str, int, bool], "Awaitable[str] | None"]
"""Called for each purge with the namespace, tag (empty for the whole namespace), stamp and whether a tier has not taken it."""


class ReadTracker(Protocol):
    """Determines whether an L1 copy still matches the tier."""

    def begin(self, key: Key) -> PendingRead:
        """Call before reading from a tier."""

    def end(self, mark: PendingRead) -> TrackingToken | None:
        """Call after the read, even if it failed. Returns None if the value must not be trusted later."""

    def untrack(self, key: Key) -> None:
        """Call when nothing depends any longer on a tracked read that did not find the key in the nearest tier."""

    def trusts(self, seal: TrackingToken) -> bool: ...

    def confirmed_at(self, seal: TrackingToken) -> float:
        """The loop time until which the value is known to have matched the tier."""
        ...

    @property
    def horizon(self) -> float:
        """The maximum staleness of a trusted value, in seconds."""
        ...


class VersionOracle(Protocol):
    """Stores the highest acknowledged version of each key that is linearizable or put conditionally. All methods may raise Refused."""

    async def floor(self, namespace: str, key: bytes) -> Version | None:
        """Return the minimum version that a read starting now may return, or None if no write was acknowledged."""

    async def raise_to(self, namespace: str, key: bytes, version: Version) -> None:
        """Raise the floor, so that no later read returns a lower version."""

    async def replace(self, namespace: str, key: bytes, floor: Version | None, version: Version, ttl_ms: int) -> bool:
        """Compare and set the floor, for `ttl_ms` unless that is 0. Returns False, changing nothing, if it no longer equals `floor`."""


class Refused(Exception):
    """An object operation failed. `code` is an API error code (`api.py`). If it `is_permanent`, only another configuration helps."""

    def __init__(self, code: str, detail: str, current: Record | None = None, *, is_permanent: bool = False) -> None:
        super().__init__(detail)
        self.code = code
        self.detail = detail
        self.current = current
        self.is_permanent = is_permanent


class ReadResult:
    """A read's result. `record` is None, a live record, or a negative one that caches a not-found result."""

    __slots__ = ("degraded", "item", "layer", "left_ms", "record", "token")

    def __init__(self, layer: str, record: Record | None = None, item: Item | None = None, degraded: str = "") -> None:
        self.layer = layer
        self.record = record
        self.item = item
        """The L1 item, if there is one."""
        self.degraded = degraded
        """The unavailable tiers and their reasons, such as `l2 timeout`."""
        self.token = 0
        """If nonzero, the caller must load the object and put it with this fill token."""
        self.left_ms = 0
        """The remaining time of another caller's fill lease."""

    @property
    def found(self) -> bool:
        return self.record is not None and not self.record.absent


class WriteResult:
    """A write's result. `stored` lists the layers that have it."""

    __slots__ = ("degraded", "stored", "version")

    def __init__(self, version: Version, stored: tuple[str, ...], degraded: str = "") -> None:
        self.version = version
        self.stored = stored
        self.degraded = degraded
