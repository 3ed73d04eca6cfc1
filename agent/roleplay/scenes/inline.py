"""Format 1: a scene whose last events are keys in the consensus store. It needs no document store."""

from base64 import urlsafe_b64encode
from collections.abc import Callable
from hashlib import blake2b
from typing import Final

import msgspec
from msgspec.structs import astuple, replace

from agent.consensus.machine import commands as c
from agent.consensus.state.client import Item
from agent.roleplay.scenes.migrations import decode_stored_event
from agent.roleplay.scenes.model import EMPTY, Change, SceneEvent, SceneState
from agent.roleplay.scenes.ordering import InlineState, Keys, Ordering
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.typed import well_formed

EVENTS_KEPT: Final = 1000


_decode_outcome = msgspec.json.Decoder(tuple[bytes, SceneState]).decode


def decode_event(item: Item) -> SceneEvent:
    try:
        return decode_stored_event(well_formed(item.value))
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise ApiError(409, "conflict", f"the key {item.key.decode(errors='replace')} does not hold an event: {error}", NO) from None


def event_key(prefix: bytes, sequence: int) -> bytes:
    return b"%bevents/%016d" % (prefix, sequence)


def _request_key(prefix: bytes, change: Change) -> bytes:
    """It sorts after `timer`, outside the range that holds the scene's state."""
    return b"%bused/%b" % (prefix, urlsafe_b64encode(blake2b(change.request.encode(), digest_size=12).digest()))


class InlineView:
    def __init__(self, ordering: Ordering, keys: Keys) -> None:
        self.keys = keys
        self.epoch = ""
        self.state = SceneState(*astuple(keys.stored)) if isinstance(keys.stored, InlineState) else EMPTY
        self.oldest = max(self.state.sequence - EVENTS_KEPT, 0) + 1
        self._ordering = ordering

    async def events(self, first: int, last: int, deadline: float) -> list[SceneEvent]:
        page = await self._ordering.store.page(event_key(self.keys.prefix, first), event_key(self.keys.prefix, last + 1), deadline)
        return [decode_event(item) for item in page.items]

    async def earlier(self, change: Change, deadline: float) -> tuple[bytes, SceneState] | None:
        key = _request_key(self.keys.prefix, change)
        found = (await self._ordering.store.page(key, key + b"\0", deadline)).items if change.request else []
        return _decode_outcome(found[0].value) if found else None

    async def commit(self, change: Change, deadline: float) -> bool:
        prefix, state, encode = self.keys.prefix, change.apply(self.state), msgspec.json.encode
        writes: list[c.Op] = [
            c.OpPut(prefix + b"state", encode(InlineState(*astuple(state)))),
            c.OpPut(event_key(prefix, state.sequence), encode(change.event(state))),
        ]
        if state.sequence > EVENTS_KEPT:
            writes.append(c.OpDelete(event_key(prefix, state.sequence - EVENTS_KEPT)))
        if change.request:
            outcome = encode([change.fingerprint, replace(state, players=state.players[:1])])
            writes.append(c.OpPut(_request_key(prefix, change), outcome, await self._ordering.request_lease.get(deadline)))
        return await self._ordering.commit(self.keys, writes, change.timer_s(self.state), deadline)

    def pushed_for_s(self) -> float:
        return 0.0

    async def subscribe(self, on_change: Callable[[], None], deadline: float) -> None:
        return None
