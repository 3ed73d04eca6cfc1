"""Revokes a user's API keys, which last too long to wait for their expiry. A replicated document holds the time of the last revocation."""

import time
from typing import Any, Final

from agent.documents.stored_names import REVOKED_API_KEYS
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.runtime.api.errors import NO, ApiError

COLLECTION: Final = REVOKED_API_KEYS
"""A document's ID is its user, so an erasure removes it. The erasure then revokes the same keys."""


async def revoke(calls: PersonaCalls, user: str) -> float:
    """Returns the Unix time up to which keys are revoked. Raises ApiError."""
    now = time.time()
    await calls.put_document(f"{COLLECTION}/{user}", {"revoked_at": now})
    return now


async def refuse_revoked(calls: PersonaCalls, user: str, issued_at: float | None) -> None:
    """`issued_at` is None without an API key. Raises ApiError, with the status 401 for a revoked key."""
    if issued_at is None:
        return
    record = await calls.document(dict[str, Any], f"{COLLECTION}/{user}")
    if record is not None and issued_at <= record.get("revoked_at", 0):
        raise ApiError(401, "token_revoked", "the API key has been revoked", NO)
