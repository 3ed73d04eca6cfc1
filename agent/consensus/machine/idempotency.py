"""Idempotency keys: exactly-once for a caller without a session (draft-ietf-httpapi-idempotency-key-header)."""

import hashlib
from collections.abc import Callable, Iterator
from heapq import heapify, heappop, heappush
from typing import Any, Final

import msgspec

from agent.consensus.machine.commands import Idempotent
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.registry import CommandType, Part, PartType
from agent.consensus.machine.shared import NEVER_MS, SharedState

VERSION: Final = 1
KEY_CHARACTERS_MAX: Final = 128
EXPIRE_MAX: Final = 4_096
DIGEST_BYTES: Final = 16
"""Enough to detect a key reused with a different command. A deliberate collision affects only the caller that causes it."""


class StoredOutcome:
    __slots__ = ("digest", "expires_ms", "outcome")

    def __init__(self, expires_ms: int, digest: bytes, outcome: Outcome) -> None:
        self.expires_ms = expires_ms
        self.digest = digest
        self.outcome = outcome


class IdempotencyTable(Part):
    """Stored outcomes by idempotency key. The machine sets `execute` to a callback that runs an encoded command."""

    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self.table: dict[str, StoredOutcome] = {}
        self.execute: Callable[[bytes], Outcome] = _unattached
        self._heap: list[tuple[int, str]] = []

    def on_once(self, command: Idempotent) -> Outcome:
        shared = self.shared
        limits = shared.limits
        key = command.key
        data = bytes(command.command)
        digest = hashlib.sha256(data).digest()[:DIGEST_BYTES]
        stored = self.table.get(key)
        if stored is not None:
            if stored.digest != digest:
                return Outcome("idempotency_mismatch", shared.revision)
            first = stored.outcome
            return Outcome(first.error, first.revision, first.value, replayed=True)
        if not 1 <= len(key) <= KEY_CHARACTERS_MAX:
            return Outcome("invalid", shared.revision, f"idempotency key of {len(key)} characters; expected 1 to {KEY_CHARACTERS_MAX}")
        if not 1 <= command.ttl_ms <= limits.idempotency_ttl_ms_max:
            return Outcome("invalid", shared.revision, f"ttl {command.ttl_ms} ms; at most {limits.idempotency_ttl_ms_max} ms")
        if len(self.table) >= limits.idempotency_keys:
            return Outcome("full", shared.revision, f"idempotency_keys: at most {limits.idempotency_keys}")
        outcome = self.execute(data)
        expires_ms = shared.time_ms + command.ttl_ms
        self.table[key] = StoredOutcome(expires_ms, digest, outcome)
        heappush(self._heap, (expires_ms, key))
        shared.until(expires_ms)
        return outcome

    def expire(self) -> int:
        """Remove at most `EXPIRE_MAX` expired keys and return the next expiry time."""
        heap = self._heap
        left = EXPIRE_MAX
        while heap and heap[0][0] <= self.shared.time_ms and left > 0:
            del self.table[heappop(heap)[1]]
            left -= 1
        return heap[0][0] if heap else NEVER_MS

    # -- Part

    def freeze(self) -> Iterator[Any]:
        rows = [(key, stored.expires_ms, stored.digest, stored.outcome) for key, stored in self.table.items()]
        rows.sort(key=_key)
        return iter(rows)

    def load(self, version: int, rows: Iterator[Any]) -> None:
        for row in rows:
            key, expires_ms, digest, outcome = msgspec.convert(row, tuple[str, int, bytes, Outcome])
            self.table[key] = StoredOutcome(expires_ms, digest, outcome)
        self._heap = [(stored.expires_ms, key) for key, stored in self.table.items()]
        heapify(self._heap)
        self.shared.until(self._heap[0][0] if self._heap else NEVER_MS)


def _key(row: Any) -> str:
    key: str = row[0]
    return key


def _unattached(data: bytes) -> Outcome:
    raise AssertionError("no machine has taken this table")


ONCE: Final = PartType("once", VERSION, IdempotencyTable, (CommandType(Idempotent, IdempotencyTable.on_once),))
