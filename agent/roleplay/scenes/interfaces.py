"""What the two storage formats of a scene have in common. Failures raise ApiError, and deadlines are in event loop time."""

from collections.abc import Callable
from typing import Protocol

from agent.roleplay.scenes.model import Change, SceneEvent, SceneState
from agent.roleplay.scenes.ordering import Keys


class Subscription(Protocol):
    """Reports a scene's changes until it is closed."""

    @property
    def is_active(self) -> bool:
        """Whether the subscription still reports changes.

        False once the scene's owner has stopped pushing its changes. That is reported like a change.
        """

    def close(self) -> None: ...


class View(Protocol):
    """A scene at one revision of the consensus store."""

    keys: Keys
    state: SceneState
    oldest: int
    """The first event that it retains."""
    epoch: str
    """The ID of the replica that was read, which a failover changes. Empty in format 1, which loses no events."""

    async def events(self, first: int, last: int, deadline: float) -> list[SceneEvent]:
        """One page of these events."""

    async def earlier(self, change: Change, deadline: float) -> tuple[bytes, SceneState] | None:
        """The fingerprint of a committed change with the same idempotency key, and the state after it."""

    async def commit(self, change: Change, deadline: float) -> bool:
        """Returns False if the scene changed, or the turn expired, after this view was read."""

    def pushed_for_s(self) -> float:
        """For how many seconds from now a subscription reports every change. Afterwards, only the consensus store does."""

    async def subscribe(self, on_change: Callable[[], None], deadline: float) -> Subscription | None:
        """Have later changes pushed. None if the owner cannot, or has not confirmed by the deadline."""


class DocumentAccess(Protocol):
    """One request's access to a scene in format 2."""

    async def view(self, keys: Keys, request: str, deadline: float) -> View | None:
        """The scene as of these keys.

        None if the keys must be read again. `request` is the idempotency key that `View.earlier` will look up.
        """

    async def has_events(self, deadline: float) -> bool:
        """Whether documents hold a scene of this name, regardless of the consensus store."""

    async def take_over(self, inline: View, deadline: float) -> bool:
        """Move a format 1 scene here. Returns False if it changed meanwhile."""

    async def purge(self, deadline: float) -> None:
        """Remove the events of deleted generations."""

    async def abandon(self, deadline: float) -> None:
        """Drop the draft of a change that was refused."""
