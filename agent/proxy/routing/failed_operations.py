"""Tells an endpoint's own failures from those of a route that fails everywhere, by which endpoints have failed each operation."""

from typing import Final

from agent.proxy.routing.stall import OPERATIONS_MAX

SHARED_S: Final = 60.0
"""An operation that two endpoints have failed is no evidence against either for this long."""


class FailedOperations:
    """`now` is monotonic seconds. Operations are the hashes of `agent.proxy.routing.stall.operation_of`."""

    def __init__(self) -> None:
        self._latest: dict[int, tuple[str, float]] = {}
        """For each operation, the endpoint that failed it last, and when."""
        self._shared_until: dict[int, float] = {}

    def record(self, now: float, operation: int, address: str) -> None:
        earlier = self._latest.pop(operation, None)
        self._latest[operation] = (address, now)
        if earlier is not None and earlier[0] != address and now < earlier[1] + SHARED_S:
            self._shared_until[operation] = now + SHARED_S
        if len(self._latest) > OPERATIONS_MAX:
            oldest = next(iter(self._latest))
            del self._latest[oldest]
            self._shared_until.pop(oldest, None)

    def is_shared(self, now: float, operation: int) -> bool:
        return now < self._shared_until.get(operation, 0.0)
