"""What the coordinator says of the way that requests go: a share of a service's to another one, over what the configuration says."""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from agent.core.routing.config import Route, Service, Split

PARTS = 1_000_000


class Shift(Struct, frozen=True):
    """The document of the topic `shifts/SERVICE`: `share` of its requests go `to` another one; none at 0. sticky: as `Route.split_on`."""

    to: str
    share: float
    sticky: str = ""


def obstacle(services: Mapping[str, Service], name: str, shift: Shift) -> str:
    """Why a shift cannot be followed with these services; empty where it can."""
    if name not in services or shift.share <= 0.0:
        return ""
    if shift.to not in services:
        return f"there is no service {shift.to!r} to receive the requests for {name}"
    return "" if takes_requests(services[shift.to]) else f"the service {shift.to!r} has no endpoints of its own"


def shifted(services: Mapping[str, Service], shifts: Mapping[str, Shift]) -> dict[str, Service]:
    """The services with their requests shared out. Routes that redirect, answer or split by themselves stay as they are. One that cannot
    be followed is left out (`obstacle` says why)."""
    found = dict(services)
    for name, shift in shifts.items():
        if name in services and shift.share > 0.0 and not obstacle(services, name, shift):
            found[name] = _shared_out(name, services[name], shift)
    return found


def takes_requests(service: Service) -> bool:
    """Whether it has endpoints of its own, or may come to have some."""
    return bool(service.endpoints) or service.discovered or service.shards is not None


def _shared_out(name: str, service: Service, shift: Shift) -> Service:
    there = round(shift.share * PARTS)
    # The old one first: who is sent to the new one at 5 % is still at 10 %.
    split = (Split(service=name, weight=PARTS - there), Split(service=shift.to, weight=there))
    routes = [
        route if route.split or route.redirect or route.respond else replace(route, split=split, split_on=shift.sticky)
        for route in service.routes
    ]
    if takes_requests(service):
        routes.append(Route(name=name, split=split, split_on=shift.sticky))
    return replace(service, routes=tuple(routes))
