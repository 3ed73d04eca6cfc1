"""Encodes the causal context that callers pass between purges: a version vector of the most recently active streams."""

import base64
from collections.abc import Iterable
from typing import Final

import msgspec

from agent.cluster.gossip.messages import UNREADABLE, Stream

CONTEXT_MAX: Final = 16
"""A context holds only the most recently active streams. Older invalidations have long been delivered or declared lost."""
CONTEXT_BYTES_MAX: Final = 500


def context_bytes(context: Iterable[Stream]) -> int:
    """Return an upper bound on a context's encoded size."""
    return sum(20 + len(stream.origin.encode()) for stream in context)


def encode_context(context: tuple[Stream, ...]) -> str:
    """Encode a context as an opaque, header-safe string. If it is too large, drop the least recently active streams."""
    while context_bytes(context) > CONTEXT_BYTES_MAX:
        context = context[:-1]
    return base64.urlsafe_b64encode(msgspec.msgpack.encode(context)).decode().rstrip("=")


def decode_context(text: str) -> tuple[Stream, ...]:
    """Decode a context. Raises ValueError if it is malformed."""
    try:
        data = base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))
        return msgspec.msgpack.decode(data, type=tuple[Stream, ...])
    except (ValueError, *UNREADABLE):
        raise ValueError("not a context issued by an agent") from None
