"""Hit-for-pass: remembers keys with uncacheable responses, so that their requests are not coalesced."""

from collections import OrderedDict
from typing import Final

from agent.core.http.parse_cache import digest_if_long

PASS_S: Final = 60.0
"""Seconds for which coalescing stays off after each uncacheable response. A long period is safe because a cacheable response ends it
immediately, whereas needless coalescing doubles latency.
"""
FAILED_S: Final = 10.0
"""The period after an error response. Further errors do not extend it, so that a recovering upstream is not stampeded."""
PASSES_MAX: Final = 10_000


def note_pass(passes: OrderedDict[bytes, float], flight: bytes, now: float, status: int) -> None:
    """Record an uncacheable response. Keys are shortened with `digest_if_long`, and the least recently recorded is evicted first."""
    name = digest_if_long(flight)
    known = passes.pop(name, 0.0)
    if len(passes) >= PASSES_MAX:
        passes.popitem(last=False)  # a plain dict would scan the slots of all evicted keys
    passes[name] = now + PASS_S if status < 400 else known if known > now else now + FAILED_S


def passes_now(passes: OrderedDict[bytes, float], flight: bytes, now: float) -> bool:
    """Return whether the key is currently marked hit-for-pass."""
    if not passes:
        return False
    flight = digest_if_long(flight)
    until = passes.get(flight)
    if until is None:
        return False
    if until > now:
        return True
    del passes[flight]
    return False
