"""Learns how large a prompt each user's model accepts, so that recalled text never makes a request fail twice.

Sizes are bytes of text. The number of bytes per token depends on the language, so each user has their own limit.
"""

import re
from typing import Final

from cachetools import FIFOCache

USERS_MAX: Final = 100_000
LIFETIME_S: Final = 3600.0
"""After this long a limit is tried again, since the model behind the name may have changed."""
MARGIN: Final = 0.97
TOKENS_MIN: Final = 256
"""Smaller numbers in an error are no context size."""
ERROR_BYTES_MAX: Final = 4096
_OVERFLOW: Final = re.compile(
    rb"context[ _](?:length|size|window|limit)|too (?:long|large|many tokens)|maximum[^.]{0,40}tokens|token limit", re.IGNORECASE
)
_LIMIT: Final = re.compile(
    rb'(?:n_ctx\W+|context (?:length|size|window)[^\d",]{0,24}|maximum of |tokens allowed \(|tokens > |limit of )(\d{3,8})',
    re.IGNORECASE,
)
_REQUESTED: Final = re.compile(
    rb"(?:n_prompt_tokens\W+|requested (?:about )?|resulted in |request (?:has |\()|too long: |token count \(|, but )(\d{3,8})",
    re.IGNORECASE,
)


def mentions_overflow(error: bytes) -> bool:
    return _OVERFLOW.search(error, 0, ERROR_BYTES_MAX) is not None


def estimate(error: bytes, refused_bytes: int, reply_tokens: int) -> int:
    """The size that should fit, by the numbers in a model's error. 0 if it has none.

    Some servers count the reply among the requested tokens. The others would cut it short, so it gets its room in any case.
    """
    limit = _LIMIT.search(error, 0, ERROR_BYTES_MAX)
    requested = _REQUESTED.search(error, 0, ERROR_BYTES_MAX)
    if limit is None or requested is None or not TOKENS_MIN <= int(limit[1]) <= int(requested[1]):
        return 0
    room = int(limit[1]) - min(max(reply_tokens, TOKENS_MIN), int(limit[1]) // 2)
    return int(refused_bytes * MARGIN * room / int(requested[1]))


class ContextLimits:
    def __init__(self) -> None:
        self._limits: FIFOCache[tuple[str, str], tuple[int, float]] = FIFOCache(USERS_MAX)
        """By user and model: the size, and when it was learned."""

    def get(self, user: str, model: str, now: float) -> int | None:
        size, learned_at = self._limits.get((user, model), (0, -float("inf")))
        return size if now < learned_at + LIFETIME_S else None

    def set(self, user: str, model: str, size: int, now: float) -> None:
        self._limits[user, model] = size, now
