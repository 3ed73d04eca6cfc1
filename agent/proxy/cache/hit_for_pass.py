"""Remembering for which keys it is no use to wait on another's request, because the response would not be shared."""

from typing import Final

from agent.core.http.parse_cache import brief

PASS_S: Final = 60.0
"""How long a key whose response could not be stored is not collapsed, counted anew from each such response. One that can be stored ends
it at once, so that this is long rather than short: whoever waits in vain waits twice."""
FAILED_S: Final = 10.0
"""After an error, which is over some time; it is not counted anew, so that an upstream that comes back meets no crowd."""
PASSES_MAX: Final = 10_000


def note_pass(passes: dict[bytes, float], flight: bytes, now: float, status: int) -> None:
    """The response for this key was not to be shared. Keys are remembered by `brief`, those longest without such a response go first."""
    name = brief(flight)
    known = passes.pop(name, 0.0)
    if len(passes) >= PASSES_MAX:
        del passes[next(iter(passes))]
    passes[name] = now + PASS_S if status < 400 else known if known > now else now + FAILED_S


def passes_now(passes: dict[bytes, float], flight: bytes, now: float) -> bool:
    """Whether the key's responses were not to be shared lately."""
    if not passes:
        return False
    flight = brief(flight)
    until = passes.get(flight)
    if until is None:
        return False
    if until > now:
        return True
    del passes[flight]
    return False
