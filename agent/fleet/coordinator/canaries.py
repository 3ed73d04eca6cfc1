"""What the rollouts and the shards tell each other about the canary of a sharded service."""

from collections.abc import Awaitable, Callable

from msgspec import Struct


class Canary(Struct, frozen=True):
    """The new version among a shard set's owners.

    `name` is the Service of its pods (NAME.NAMESPACE), or the set that their files name. It is due `share` of the slots.
    """

    shard_set: str
    name: str
    share: float = 0.0
    is_in_use: bool = True
    """False once the rollout has been rolled back or ended."""


async def _ignore(service: str, canary: Canary | None) -> None:
    pass


class CanaryPlacement:
    """The shards' part fills this in."""

    def __init__(self) -> None:
        self.follow: Callable[[str, Canary | None], Awaitable[None]] = _ignore
        """Called with a service's stored rollout before callers get its split. The set's map reflects it on return."""
        self.obstacle: Callable[[Canary], str] = lambda canary: ""
        """Returns why the canary cannot get slices now, or an empty string."""
