"""Finds, copies and hands over the records that only agents store, because no tier is behind them."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, Protocol, runtime_checkable

from agent.cache.peers.core.interfaces import Outcome
from agent.cache.peers.core.leases import BUSY, FOUND, NOT_OWNER
from agent.cache.peers.core.messages import (
    BODY_BYTES_MAX,
    COPY,
    DECIDED,
    NOTHING,
    STORED,
    WITNESS,
    PeerRequest,
    Unreadable,
    decode_page,
    encode_page,
)
from agent.cache.peers.core.ring import Ring
from agent.cache.peers.owner import PAGE_BYTES_MAX, PAGE_KEYS_MAX

NEARBY: Final = 7
"""Members that are asked for a key first: its owner, and those that owned it before others joined."""
COPIES: Final = 3
"""Members that get a copy of a conditional write, so that it outlasts a crash."""
RETRY_S: Final = 0.1
STALLED_S: Final = 5.0
"""A handover ends after this long without progress."""
ENTRY_BYTES: Final = 16
"""A page's framing for one record."""

Send = Callable[[str, PeerRequest], Awaitable[Outcome]]
"""Sends a request to a peer. It yields NO_RESPONSE instead of raising."""


@runtime_checkable
class RecordSpace(Protocol):
    def record_keys(self) -> list[bytes]:
        """Return the keys that only agents store."""

    def record_of(self, key: bytes, decided: bytes = b"") -> bytes | None:
        """Return the key's last known write, even if that is stale or a deletion. `decided` names the last conditional write."""

    def is_full_for(self, key: bytes, body: bytes) -> bool:
        """Return whether the record is for a new key, and would evict others."""

    def take(self, key: bytes, body: bytes, shift_s: float) -> bool: ...


class Records:
    """One space's records. `ring` applies pending changes of members, which also update `draining`."""

    def __init__(self, name: str, space_name: str, space: RecordSpace, ring: Callable[[], Ring], send: Send) -> None:
        self.draining: set[str] = set()
        """The peers that own no keys any longer, but may not have handed their records over yet."""
        self._name = name
        self._space_name = space_name
        self._space = space
        self._ring = ring
        self._send = send

    async def find(self, key: bytes, decided: bytes, *, everywhere: bool) -> list[bytes] | None:
        """Return the key's records at the nearby peers or at all of them, or None if one did not respond."""
        ring = self._ring()
        names = {*(ring.members if everywhere else ring.nearest(key, NEARBY)), *self.draining} - {self._name}
        request = PeerRequest(0, WITNESS, self._space_name, key, body=decided)
        outcomes = await asyncio.gather(*(self._send(name, request) for name in names))
        if any(outcome.kind not in (FOUND, NOTHING) for outcome in outcomes):
            return None
        return [outcome.body for outcome in outcomes if outcome.kind == FOUND]

    async def copy(self, key: bytes, record: bytes) -> None:
        request = PeerRequest(0, COPY, self._space_name, b"", DECIDED, body=encode_page([(key, record)]))
        await asyncio.gather(*(self._send(name, request) for name in self._ring().nearest(key, COPIES) if name != self._name))

    def serve(self, request: PeerRequest) -> Outcome:
        if request.kind == COPY:
            return self._take(request.body, may_evict=request.token == DECIDED)
        if request.kind != WITNESS or request.token:
            return Outcome(NOT_OWNER)  # an agent of 0.9 must not decide a write without the consensus group
        record = self._space.record_of(request.key, request.body)
        return Outcome(NOTHING) if record is None else Outcome(FOUND, body=record)

    def _take(self, page: bytes, *, may_evict: bool) -> Outcome:
        if self._name not in self._ring().members:
            return Outcome(NOT_OWNER)  # it is draining, and may have handed its records over already
        try:
            entries = decode_page(page)
        except Unreadable:
            return Outcome(BUSY)
        for key, record in entries:
            if may_evict or not self._space.is_full_for(key, record):  # what this agent's clients use is worth more
                self._space.take(key, record, 0.0)
        return Outcome(STORED)

    async def hand_over(self) -> bool:
        """Send every record to its key's owner, and return whether the owners took them."""
        clock = asyncio.get_running_loop().time
        keys, progressed_at = self._space.record_keys(), clock()
        while keys and (ring := self._ring()).members:
            unsent = []
            for owner, owned in (await _by_owner(ring, keys)).items():
                if not await self._send_all(owner, owned):
                    unsent += owned
            if len(unsent) < len(keys):
                progressed_at = clock()
            elif clock() - progressed_at >= STALLED_S:
                return False
            if keys := unsent:
                await asyncio.sleep(RETRY_S)
        return True

    async def _send_all(self, name: str, keys: list[bytes]) -> bool:
        for page in self._pages(keys):
            outcome = await self._send(name, PeerRequest(0, COPY, self._space_name, b"", body=encode_page(page)))
            if outcome.kind != STORED:
                return False
        return True

    def _pages(self, keys: list[bytes]) -> Iterator[list[tuple[bytes, bytes]]]:
        """Each page is read just before it is sent, so that it holds nothing that was invalidated meanwhile."""
        page: list[tuple[bytes, bytes]] = []
        page_bytes = 0
        for key in keys:
            record = self._space.record_of(key)
            size = len(key) + len(record or b"") + ENTRY_BYTES
            if record is None or size > BODY_BYTES_MAX - PAGE_BYTES_MAX:
                continue
            page.append((key, record))
            page_bytes += size
            if page_bytes >= PAGE_BYTES_MAX or len(page) >= PAGE_KEYS_MAX:
                yield page
                page, page_bytes = [], 0
        if page:
            yield page


async def _by_owner(ring: Ring, keys: list[bytes]) -> dict[str, list[bytes]]:
    owned = defaultdict(list)
    for count, key in enumerate(keys, 1):
        owned[ring.owner(key)].append(key)
        if count % PAGE_KEYS_MAX == 0:
            await asyncio.sleep(0)
    return owned
