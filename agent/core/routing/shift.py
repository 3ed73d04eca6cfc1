"""Coordinator-driven traffic shifts, which override the configuration to send part of a service's requests to another."""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from agent.core.routing.config import Route, Service, Split

PARTS = 1_000_000


class Shift(Struct, frozen=True):
    """The `shifts/SERVICE` document: send `share` of the requests `to` another service. `sticky` works like `Route.split_on`."""

    to: str
    share: float
    sticky: str = ""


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


def takes_requests(service: Service) -> bool:
    """Return whether the service has its own endpoints or can discover some."""
    return bool(service.endpoints) or service.discovered or service.shards is not None


def _with_shift(name: str, service: Service, shift: Shift) -> Service:
    shifted_weight = round(shift.share * PARTS)
    # Keep the original service first, so that callers shifted at 5% stay shifted at 10%.
    split = (Split(service=name, weight=PARTS - shifted_weight), Split(service=shift.to, weight=shifted_weight))
    routes = [
        route if route.split or route.redirect or route.respond else replace(route, split=split, split_on=shift.sticky)
        for route in service.routes
    ]
    if takes_requests(service):
        routes.append(Route(name=name, split=split, split_on=shift.sticky))
    return replace(service, routes=tuple(routes))
