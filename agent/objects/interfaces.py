"""Result types of the object cache, and the protocols that it depends on."""

from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

from agent.core.objects.guards import PendingRead, TrackingToken
from agent.core.objects.item import Item
from agent.core.objects.record import Record
from agent.core.objects.version import Version
from agent.runtime.redis.interfaces import Key

L1: Final = "l1"
PEER: Final = "peer"
L2: Final = "l2"
L3: Final = "l3"
STALE: Final = "stale"
MISS: Final = "miss"
LAYERS: Final = (L1, PEER, L2, L3, STALE, MISS)

Observer = Callable[[str, bytes, str, int, int], None]
"""Told of each read: namespace, key, the layer that served (`LAYERS`), octets of the value, ms that it took to load."""
HotListing = Callable[[int], dict[str, Any]]
"""The objects that the fleet asks for most, so many at most, for people (`hot.HotObjects.shown`)."""
Written = Callable[[str, bytes, Version, str], "Awaitable[None] | None"]
"""Told of each write once the tiers have it: namespace, key, version, affinity. What it returns is waited for before the answer."""
Purged = Callable[[str, str, int], "Awaitable[None] | None"]
"""Told of each purge: namespace, tag (empty: all of it), stamp."""


class ReadTracker(Protocol):
    """Who says whether what is held here is still what the tier has."""

    def begin(self, key: Key) -> PendingRead:
        """Before a tier is read."""

    def end(self, mark: PendingRead) -> TrackingToken | None:
        """After it, whatever came of it. None: it must not be trusted later."""

    def trusts(self, seal: TrackingToken) -> bool: ...

    @property
    def horizon(self) -> float:
        """Seconds: how far behind what is trusted may be."""
        ...


class VersionOracle(Protocol):
    """Of keys in linearizable namespaces: the highest rank that was acknowledged. All may raise Refused."""

    async def floor(self, namespace: str, key: bytes) -> Version | None:
        """No read that begins now may return less. None: nothing was ever acknowledged."""

    async def raise_to(self, namespace: str, key: bytes, version: Version) -> None:
        """No read that begins after this may return less than that."""

    async def replace(self, namespace: str, key: bytes, floor: Version | None, version: Version) -> bool:
        """`raise_to`, if the floor is still that one. False: it is not, and nothing has changed."""


class Refused(Exception):
    """What was asked cannot be done. `code`: one of the API's (`api.py`)."""

    def __init__(self, code: str, detail: str, current: Record | None = None) -> None:
        super().__init__(detail)
        self.code = code
        self.detail = detail
        self.current = current


class ReadResult:
    """Of a read. record: None, a living one, or a negative one (somebody found that there is none)."""

    __slots__ = ("degraded", "item", "layer", "left_ms", "record", "token")

    def __init__(self, layer: str, record: Record | None = None, item: Item | None = None, degraded: str = "") -> None:
        self.layer = layer
        self.record = record
        self.item = item
        """Of the agent's memory, where it is there."""
        self.degraded = degraded
        """The tiers that could not be asked, and why: `l2 timeout`."""
        self.token = 0
        """Where it is not 0: the caller is to load it, and to put it with this."""
        self.left_ms = 0
        """Another is loading it, and has so long."""

    @property
    def found(self) -> bool:
        return self.record is not None and not self.record.absent


class WriteResult:
    """Of a write. stored: the layers that have it."""

    __slots__ = ("degraded", "stored", "version")

    def __init__(self, version: Version, stored: tuple[str, ...], degraded: str = "") -> None:
        self.version = version
        self.stored = stored
        self.degraded = degraded
