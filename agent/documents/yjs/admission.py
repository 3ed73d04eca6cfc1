"""Who may no longer join a room. It outlives the room's deletion and erasure."""

from msgspec import Struct


class Admission(Struct, frozen=True, array_like=True):
    """Times are Unix times."""

    erased_at: float = 0.0
    erased_clients: frozenset[int] = frozenset()
    """The Yjs clients that wrote erased content. A document that knows one of them is a copy of it."""
    removed: dict[str, float] = {}
    """When each user was last removed."""
