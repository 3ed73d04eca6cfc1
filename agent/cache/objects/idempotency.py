"""Replays the stored response when a request is retried with the same idempotency key."""

import asyncio
from collections import OrderedDict, deque
from hashlib import sha256
from typing import Any, Final

from agent.cache.objects.core.version import Version
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError

REPEATS_MAX: Final = 4_096
"""Maximum idempotency keys retained with their responses."""
TRIED_MAX: Final = 64


class IdempotentRequest:
    """A request's digest and stored response."""

    __slots__ = ("digest", "document", "fields", "tried", "until", "work")

    def __init__(self, digest: bytes, until: float) -> None:
        self.digest = digest
        self.until = until
        self.document: Any = None
        """None while the request is in flight (`work`) or if it failed."""
        self.fields = b""
        self.work: asyncio.Task[None] | None = None
        self.tried: deque[Version] = deque(maxlen=TRIED_MAX)
        """Versions that it attempted to write (see `PutRequest.tried`)."""


class IdempotencyCache:
    def __init__(self) -> None:
        self._known: OrderedDict[str, IdempotentRequest] = OrderedDict()

    def of(self, call: Call) -> IdempotentRequest | None:
        """Return the request's record, or None without a key. Raises ApiError (422) if the key was used for a different request."""
        plan = call.plan
        sender = plan.sender
        if not sender.idempotency:
            return None
        now = asyncio.get_running_loop().time()
        # A retry has less time left.
        parameters = repr(sorted(item for item in plan.parameters.items() if item[0] != "timeout")).encode()
        digest = sha256(b"\0".join((plan.method.encode("ascii"), plan.name, parameters, call.body))).digest()
        known = self._known.get(sender.idempotency)
        if known is None or known.until <= now:
            if len(self._known) >= REPEATS_MAX:
                self._known.popitem(last=False)
            known = self._known[sender.idempotency] = IdempotentRequest(digest, now + sender.idempotency_ttl_ms / 1000)
        elif known.digest != digest:
            raise ApiError(422, "idempotency_mismatch", "this idempotency key was already used for another request: use a new one", NO)
        return known
