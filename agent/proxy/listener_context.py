"""Per-listener state, and the routing plan that is computed once per request head."""

from collections.abc import Callable
from typing import Final

from agent.core.routing.table import RouteTable, RouteTarget
from agent.proxy.authorization import Authorizer
from agent.proxy.datapath import DataPath, RoutePolicy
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
        self.authorizer: Authorizer | None = None
        self.own_addresses: frozenset[tuple[str, int]] = frozenset()
        """This agent's listen addresses. A transparent connection to one of them would loop."""
        self.plans: dict[bytes, Plan] = {}
        """Plans of simple heads by request line and authority (`pipeline.plan_for`). Valid only for the table in `plans_of`."""
        self.plans_of: object = None
        self.plans_authority = b""
        """The authority implied by plan keys that omit one."""


class Plan:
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
