"""Coordinator-driven traffic shifts, which override the configuration to send part of a service's requests to another."""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from agent.proxy.routing.config import BY_SHARD, Match, Route, Service, Split, balancing_key, takes_requests

PARTS = 1_000_000
CHECK_COMMAND = "check_shift"
"""Asks an agent whether a shift of `service` `to` another could move a request. It refuses with the reason."""
LOOKING_UP = "is being looked up"
"""Ends a refusal that is not final."""


class Shift(Struct, frozen=True):
    """The `shifts/SERVICE` document: send `share` of the requests `to` another service. `sticky` works like `Route.split_on`."""

    to: str
    share: float
    sticky: str = ""
    at: float = 0.0
    """The Unix time of the decision, if `rollout` is set."""
    rollout: str = ""
    """Opaque state, which agents report back to a coordinator that has no durable store."""


def is_discovered(name: str) -> bool:
    """Return whether the name is that of a Kubernetes Service's port: NAME.NAMESPACE:PORT."""
    host, _, port = name.rpartition(":")
    return "." in host and port.isdecimal()


def why_immovable(service: Service) -> str:
    """Return why a shift would move none of the service's requests, or an empty string."""
    if service.protocol == "tcp":
        return "it carries TCP connections, and not requests"
    for route in service.routes:
        if _is_shiftable(route):
            return ""
        if route.match == Match():
            break
    else:
        if takes_requests(service):
            return ""
    return "each of its routes has its own split, redirect or response"


def _is_shiftable(route: Route) -> bool:
    return not (route.split or route.redirect or route.respond)


def shift_error(services: Mapping[str, Service], name: str, shift: Shift) -> str:
    """Return why a shift cannot be applied to these services, or an empty string."""
    if name not in services or shift.share <= 0.0:
        return ""
    if shift.to not in services:
        return f"there is no service {shift.to!r} to receive the requests for {name}"
    return "" if takes_requests(services[shift.to]) else f"the service {shift.to!r} has no endpoints of its own"


def shifted(services: Mapping[str, Service], shifts: Mapping[str, Shift]) -> dict[str, Service]:
    """Return the services with the shifts applied, skipping those that `shift_error` rejects.

    Routes that already redirect, respond directly or split are unchanged.
    """
    found = dict(services)
    for name, shift in shifts.items():
        if name in services and shift.share > 0.0 and not shift_error(services, name, shift):
            found[name] = _with_shift(name, services[name], shift)
    return found


def _with_shift(name: str, service: Service, shift: Shift) -> Service:
    shifted_weight = round(shift.share * PARTS)
    # Keep the original service first, so that callers shifted at 5% stay shifted at 10%.
    split = (Split(service=name, weight=PARTS - shifted_weight), Split(service=shift.to, weight=shifted_weight))
    split_on = BY_SHARD + shift.sticky if service.shards is not None else shift.sticky or balancing_key(service)
    routes = [replace(route, split=split, split_on=split_on) if _is_shiftable(route) else route for route in service.routes]
    if takes_requests(service):
        routes.append(Route(name=name, split=split, split_on=split_on))
    return replace(service, routes=tuple(routes))
