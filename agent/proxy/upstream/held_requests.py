"""Requests that wait for a service to start from zero replicas."""

from collections.abc import Callable
from typing import Final

from agent.proxy.routing.cluster import Cluster

HELD_MAX: Final = 1024
"""Further requests for the service are attempted at once."""


class HeldRequests:
    """`on_first` is called with the service's cluster when a request begins to wait alone."""

    def __init__(self, hold_s: float, on_first: Callable[[Cluster], None]) -> None:
        self.hold_s = hold_s
        self.requests: dict[object, Callable[[], None]] = {}
        """Each with the function that lets it continue, oldest first."""
        self._on_first = on_first

    def add(self, request: object, resume: Callable[[], None], cluster: Cluster) -> None:
        self.requests[request] = resume
        if len(self.requests) == 1:
            self._on_first(cluster)
