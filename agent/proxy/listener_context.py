"""Per-listener state, and the routing plan that is computed once per request head."""

from collections.abc import Callable
from typing import Final

from agent.proxy.authorization import Authorizer
from agent.proxy.datapath import DataPath, RoutePolicy
from agent.proxy.routing.table import RouteTable, RouteTarget
from agent.proxy.telemetry.counters import ListenerCounters

EGRESS: Final = 0
INGRESS: Final = 1
TRANSPARENT: Final = 2
TCP: Final = 3
KIND_NAMES: Final = ("egress", "ingress", "transparent", "tcp")


class ListenerContext:
    """State shared by one listener's connections. A reload replaces `table`, which invalidates memoized plans."""

    def __init__(self, path: DataPath, kind: int, table: RouteTable, counters: ListenerCounters) -> None:
        self.path = path
        self.kind = kind
        self.table = table
        self.counters = counters
        self.service = ""
        """The service of a TCP listener."""
        self.acceptor: Callable[[], object] | None = None
        """Creates the protocol of a new connection, unless the listener serves only plain HTTP."""
        self.terminates_tls = False
        self.throttles: list[Callable[[], None]] = []
        """Each makes one listening socket accept only while there is room (`agent.proxy.downstream.listener`)."""
        self.authorizer: Authorizer | None = None
        self.own_addresses: frozenset[tuple[str, int]] = frozenset()
        """This agent's listen addresses. A transparent connection to one of them would loop."""
        self.plans: dict[bytes, RequestPlan] = {}
        """Plans of simple heads by request line and authority (`pipeline.plan_for`). Valid only for the table in `plans_of`."""
        self.host_plans: dict[bytes, RequestPlan] = {}
        """The same by authority alone, for services without routes or a cache. All their requests have one plan."""
        self.plans_of: object = None
        self.plans_authority = b""
        """The authority implied by plan keys that omit one."""
        self.plans_have_keys = False
        """Set by the first plan with a cache key. Until then, no plan depends on the forwarded site."""

    @property
    def plain_http(self) -> bool:
        """Whether a new connection can be refused with a 503 before anything is read from it."""
        return self.authorizer is None and not self.terminates_tls and not self.service

    def excess(self, arriving: int) -> int:
        """By how many connections the limits would be exceeded with that many more."""
        path = self.path
        return arriving + max(self.counters.open - path.http.connections_max, len(path.connections) - path.limiter.clients_max)

    def admit(self) -> bool:
        """Count a new connection, and return whether there is room for it, after shedding idle ones if necessary."""
        path = self.path
        excess = self.excess(1)
        self.counters.open += 1
        if len(self.throttles) > 0 and self._is_crowded():
            while self.throttles:
                self.throttles.pop()()
        return excess <= 0 or path.limiter.make_room(path.connections, excess, path.clock())

    def _is_crowded(self) -> bool:
        path = self.path
        if 2 * self.counters.open > min(path.http.connections_max, path.limiter.clients_max):
            return True
        if 2 * len(path.connections) > path.limiter.clients_max:
            return True
        return not path.overload.admits_connection(path.in_flight, len(path.connections), path.clock()) or path.overload.capped


class RequestPlan:
    """Routing and caching decisions that depend only on the request head and the route table."""

    __slots__ = ("cacheable", "key", "plain", "policy", "target")

    def __init__(self, target: RouteTarget | None, policy: RoutePolicy | None) -> None:
        self.target = target
        self.policy = policy
        """None if no route matched or a split chooses the service per request."""
        self.cacheable = False
        """Whether the request may use the cache."""
        self.plain = False
        """Whether a fresh cache entry can be served on the fast path without further checks."""
        self.key = b""
