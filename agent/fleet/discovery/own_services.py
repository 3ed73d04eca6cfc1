"""Follows the annotations of the Services that select this pod."""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from agent.fleet.discovery.messages import DeclaredShards, Membership

if TYPE_CHECKING:
    from agent.fleet.control.document_cache import DocumentCache

TOPIC: Final = "own-services"


class _State(Struct, frozen=True):
    shards: DeclaredShards | None = None
    known: tuple[str, ...] = ()
    """The Services whose shard annotations have been valid, or absent, during this pod's life."""


class OwnServices:
    """Before discovery has answered, a restarted agent guards the shards in its `cache`, and a new one those it was `admitted` with."""

    def __init__(self, cache: DocumentCache | None, admitted: str = "") -> None:
        self._cache = cache
        self._state = _State()
        self.memberships: Sequence[Membership] | None = None
        self.is_restored = False
        if cache is not None and (cached := cache.read(TOPIC)) is not None:
            with suppress(msgspec.MsgspecError):
                self._state, self.is_restored = msgspec.json.decode(cached[1], type=_State), True
        if admitted and not self.is_restored:
            self.update(msgspec.json.decode(admitted, type=tuple[Membership, ...]))

    @property
    def shards(self) -> DeclaredShards | None:
        return self._state.shards

    @property
    def undecided(self) -> str:
        """A Service whose other pods may follow shard annotations that this one cannot learn, or an empty string."""
        unknown = (one.service for one in self.memberships or () if one.are_shards_unknown)
        return next((service for service in unknown if service not in self._state.known), "")

    def update(self, memberships: Sequence[Membership]) -> None:
        self.memberships = memberships
        known = tuple(one.service for one in memberships if not one.are_shards_unknown or one.service in self._state.known)
        state = _State(next_shards(self._state.shards, memberships), known)
        if state != self._state and self._cache is not None:
            self._cache.keep(TOPIC, b"", msgspec.json.encode(state))
        self._state = state


def next_shards(current: DeclaredShards | None, memberships: Sequence[Membership]) -> DeclaredShards | None:
    """Only the end of a Service's sharding takes a pod out of its set.

    A former canary, or a pod that the Service no longer selects, stays in it without a claim to slices. It then hands its keys over, and
    forwards the requests that still arrive.
    """
    declared = [one.shards for one in memberships if one.shards is not None]
    if declared:
        return min(declared, key=lambda shards: (not shards.canary, current is None or shards.set != current.set, shards.service))
    if current is None:
        return None
    own = next((one for one in memberships if one.service == current.service), None)
    if own is not None:
        return current if own.are_shards_unknown else None
    return replace(current, canary=current.canary or current.service)
