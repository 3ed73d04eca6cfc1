"""Fault injection: delays and aborts for a fraction of requests."""

from agent.core.http.head import RequestHead
from agent.proxy.routing.config import Fault

_U32 = 4_294_967_296.0


class FaultRule:
    """A compiled `Fault`. The caller supplies the random numbers, so a seed reproduces a run."""

    def __init__(self, config: Fault) -> None:
        self._header = config.header.lower().encode("latin-1")
        self._delay_s = config.delay
        self._delay_below = int(config.delay_share * _U32)
        self._status = config.abort_status
        self._abort_below = int(config.abort_share * _U32)

    def applies(self, head: RequestHead) -> bool:
        """Return whether the rule applies to this request."""
        return not self._header or head.get(self._header) is not None

    def delay(self, random_u32: int) -> float:
        """Return the delay to inject in seconds, or 0.0."""
        return self._delay_s if random_u32 < self._delay_below else 0.0

    def abort(self, random_u32: int) -> int:
        """Return the status to abort with, or 0."""
        return self._status if random_u32 < self._abort_below else 0
