"""The settings in effect for a request, merged from its route, its service and the service that a split sends it to."""

from typing import Any

from msgspec import to_builtins
from msgspec.structs import replace

from agent.cache.http.config import CachePolicy
from agent.core.breaker_config import Breaker
from agent.core.layered import merge, provenance
from agent.proxy.routing.config import Fault, Hedge, Retries, Route, Service, Timeouts


class Scope:
    """A service and, optionally, one of its routes."""

    def __init__(self, name: str, service: Service, route_name: str, route: Route | None) -> None:
        self.name = name
        self.service = service
        self.route_name = route_name
        self.route = route if route is not None else Route()

    def layers(self, block: str) -> list[tuple[str, Any]]:
        """The service's and the route's block of that name, each with its source."""
        return [(f"service {self.name}", getattr(self.service, block)), (f"route {self.route_name}", getattr(self.route, block, None))]


class EffectiveSettings:
    """`matched` claimed the request and takes precedence. `destination` serves it, and is the same scope unless the request is split."""

    def __init__(self, matched: Scope, destination: Scope) -> None:
        self._matched = matched
        self._destination = destination
        self.timeouts: Timeouts = self._merged("timeouts")
        self.retries: Retries = self._merged("retries")
        self.hedge: Hedge = self._merged("hedge")
        self.cache: CachePolicy = self._merged("cache")
        # A split must never drop a header by which the destination separates its tenants.
        present = [name.lower() for name in self.cache.key_headers]
        required = merge(destination.service.cache, destination.route.cache).key_headers
        self._added_key_headers = tuple(name for name in required if name.lower() not in present)
        if self._added_key_headers:
            self.cache = replace(self.cache, key_headers=self.cache.key_headers + self._added_key_headers)
        self.breaker: Breaker | None = None
        """The route's own breaker, if it has one."""
        owner = matched if matched.route.breaker is not None else destination
        self.breaker_name = f"{owner.name}/{owner.route_name}"
        if owner.route.breaker is not None:
            self.breaker = self._merged("breaker")
        self.fault: Fault | None = None
        if matched.service.fault is not None or matched.route.fault is not None:
            self.fault = merge(Fault(), matched.service.fault, matched.route.fault)

    def _layers(self, block: str) -> list[tuple[str, Any]]:
        below = self._destination.layers(block) if self._destination is not self._matched else []
        return below + self._matched.layers(block)

    def _merged(self, block: str) -> Any:
        return merge(*[layer for _, layer in self._layers(block)])

    def explain(self) -> dict[str, dict[str, Any]]:
        """Every effective value and its source, by dotted path."""
        rows: dict[str, dict[str, Any]] = {}
        for block in ("timeouts", "retries", "hedge", "cache"):
            rows.update(provenance(block, getattr(self, block), self._layers(block)))
        if self._added_key_headers:
            rows["cache.key_headers"]["source"] += f" and service {self._destination.name}"
        # These configure state that all routes to the destination share.
        for path in ("timeouts.connect", "retries.budget", "retries.budget_min", "hedge.percentile"):
            rows[path] = self._of_destination(path.partition(".")[0])[path]
        if self.breaker is not None:
            rows.update(provenance("breaker", self.breaker, self._layers("breaker")))
        else:
            rows.update(self._of_destination("breaker"))
        if self.fault is not None:
            rows.update(provenance("fault", self.fault, self._matched.layers("fault")))
        plain: dict[str, dict[str, Any]] = to_builtins(rows)
        return plain

    def _of_destination(self, block: str) -> dict[str, dict[str, Any]]:
        return provenance(block, getattr(self._destination.service, block), self._destination.layers(block)[:1])


def cache_policies(service: Service) -> list[CachePolicy]:
    """The service's cache policy, then the effective policy of each route that overrides it."""
    return [service.cache, *[merge(service.cache, route.cache) for route in service.routes if route.cache is not None]]


def with_effective_routes(service: Service) -> Service:
    """A copy for display, in which each block of a route includes what it inherits."""
    routes: list[Route] = []
    for route in service.routes:
        blocks: dict[str, Any] = {}
        for name in ("timeouts", "retries", "cache", "breaker", "fault"):
            if getattr(service, name) is not None and getattr(route, name) is not None:
                blocks[name] = merge(getattr(service, name), getattr(route, name))
        routes.append(replace(route, **blocks))
    return replace(service, routes=tuple(routes))
