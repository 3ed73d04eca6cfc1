"""The settings of a circuit breaker. They are apart from `breaker.py`, because compiling drops the annotations that msgspec reads."""

from typing import Literal

from agent.core.layered import Layered
from agent.core.units import Duration, Positive, Share


class Breaker(Layered, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A circuit breaker for each endpoint and one for the service, or one for a route."""

    enabled: bool = True
    """If false, the breaker never opens."""
    failures: Literal["auto", "unreachable", "errors"] = "auto"
    """What counts as a failure: only a failed connection (``unreachable``), or also 5xx, resets, timeouts and malformed responses
    (``errors``). ``auto`` is ``errors`` if any other field of this block is set, and ``unreachable`` otherwise. Without this block,
    the breaker only steers requests to other endpoints."""
    window: Duration = 10.0
    """Window over which rates are measured."""
    requests_min: Positive = 20
    """Minimum requests in the window before the breaker can open."""
    error_rate: Share = 0.5
    """Fraction of failed calls that opens the breaker."""
    slow_call: Duration = 0.0
    """Duration above which a call counts as slow. The breaker opens when half of the calls are slow. 0 disables the slow-call rule."""
    open_for: Duration = 5.0
    """How long the breaker stays open before allowing probes."""
    probes: Positive = 3
    """Requests let through while half-open; all must succeed to close it."""
