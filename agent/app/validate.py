"""Cross-field validation of the proxy's settings. Also runs each enabled feature's validation."""

import re
from collections.abc import Iterator
from ipaddress import ip_network
from typing import Final

from agent.app.registry import FEATURES
from agent.core.identity.policy import pattern_problem
from agent.framework.config import Settings
from agent.framework.spec import enabled_specs, resolve
from agent.proxy.addresses import listen_addresses, parse_address
from agent.proxy.routing.config import Service
from agent.proxy.routing.table import conflicts

_VIA: Final = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+(?::[0-9]{1,5})?")
"""RFC 9110 section 7.6.3: a pseudonym is a token."""
_LISTENERS: Final = ("egress", "ingress", "transparent", "admin", "health")


def contradictions(settings: Settings) -> list[tuple[str, str]]:
    """Return all cross-field errors as (config path, message)."""
    found: list[tuple[str, str]] = []
    for check in (_listeners, _trusted_proxies, _identity, _sizes, _loops):
        found.extend(check(settings))
    for name, service in settings.services.items():
        found.extend(_endpoints(service, f"services.{name}"))
        found.extend(_security(settings, service, f"services.{name}"))
        if service.discovered and settings.cluster is None:
            found.append((f"services.{name}.discovered", "is set, but `cluster` is not: there are no members to announce endpoints"))
    found.extend(conflicts(settings.services))
    if settings.application is not None:
        found.extend(_endpoints(settings.application, "application"))
        found.extend(_security(settings, settings.application, "application"))
        found.extend((path[1:], message) for path, message in conflicts({"application": settings.application}, ""))
        if settings.listen.ingress is None:
            found.append(("application", "is set, but listen.ingress is not: nothing would ever reach it"))
        if "application" in settings.services:
            found.append(
                ("services.application", "has the same name as the application behind listen.ingress, which would receive its requests")
            )
    elif settings.listen.ingress is not None and not (settings.identity and settings.identity.all_ports):
        found.append(("listen.ingress", "is set, but application (where to send its requests) is not"))
    # The store caps the default object limit at the cache size.
    if settings.cache.size < settings.cache.object_bytes_max != Settings().cache.object_bytes_max:
        found.append(("cache.object_bytes_max", f"found {settings.cache.object_bytes_max}, expected at most cache.size"))
    found.extend(_sharing(settings))
    found.extend(_api(settings))
    for spec in enabled_specs(FEATURES, settings):
        if spec.validate:
            found.extend(resolve(spec.validate)(settings))
    names: set[str] = set()
    for index, plugin in enumerate(settings.plugins):
        if plugin.name in names:
            found.append((f"plugins[{index}].name", f"{plugin.name!r} appears twice"))
        names.add(plugin.name)
    return found


def _security(settings: Settings, service: Service, path: str) -> Iterator[tuple[str, str]]:
    identities = {f"{path}.endpoints[{index}]": one.identity for index, one in enumerate(service.endpoints) if not isinstance(one, str)}
    for where, identity in (identities | {path: service.identity}).items():
        if identity and settings.identity is None:
            yield f"{where}.identity", "is set, but the identity section is not: this agent has no certificate"
        elif identity and (problem := pattern_problem(identity)):
            yield f"{where}.identity", problem
    if tls := service.tls:
        if tls.key and not tls.certificate:
            yield f"{path}.tls.key", "is set, but certificate is not"
        if tls.server_name and not (parse_address(f"{tls.server_name}:443") or parse_address(f"[{tls.server_name}]:443")):
            yield f"{path}.tls.server_name", f"found {tls.server_name[:60]!r}, expected a host name"
        if tls.host and ("/" in tls.host or not (parse_address(tls.host) or parse_address(f"{tls.host}:443"))):
            yield f"{path}.tls.host", f"found {tls.host[:60]!r}, expected host or host:port"


def _sharing(settings: Settings) -> Iterator[tuple[str, str]]:
    nowhere = (settings.cluster is None or settings.cluster.peers is None) and settings.tiers.l2 is None
    for name, service in settings.services.items():
        caches = [(f"services.{name}.cache", service.cache)]
        caches.extend((f"services.{name}.routes[{index}].cache", route.cache) for index, route in enumerate(service.routes) if route.cache)
        for path, cache in caches:
            if nowhere and cache.tiers:
                yield f"{path}.tiers", "is set, but neither cluster.peers nor tiers.l2 is: there is nowhere to look"
    if settings.application is not None and settings.application.cache.tiers:
        yield "application.cache.tiers", "is set, but the local application's responses are never shared"


def _trusted_proxies(settings: Settings) -> Iterator[tuple[str, str]]:
    for index, network in enumerate(settings.headers.trusted_proxies):
        try:
            ip_network(network, strict=False)
        except ValueError:
            yield f"headers.trusted_proxies[{index}]", f"found {network!r}, expected a network such as 192.0.2.0/24"


def _listeners(settings: Settings) -> Iterator[tuple[str, str]]:
    taken: dict[str, str] = {}
    listeners = {field: getattr(settings.listen, field) for field in _LISTENERS}
    for field, value in (listeners | {f"tcp.{name}": address for name, address in settings.listen.tcp.items()}).items():
        for address in listen_addresses(value):
            path = f"listen.{field}"
            if parse_address(address, 0) is None:
                yield path, f"found {address!r}, expected host:port, [v6]:port or unix:/path"
            elif address in taken and not address.endswith(":0"):
                yield path, f"{address} is taken by {taken[address]}"
            taken.setdefault(address, path)


def _api(settings: Settings) -> list[tuple[str, str]]:
    listen = settings.api.listen
    if parse_address(listen, 0) is None:
        return [("api.listen", f"found {listen!r}, expected host:port, [v6]:port or unix:/path")]
    taken = {address for field in _LISTENERS for address in listen_addresses(getattr(settings.listen, field))}
    if listen in taken and not listen.endswith(":0"):
        return [("api.listen", f"{listen} is taken by listen")]
    return []


def _identity(settings: Settings) -> Iterator[tuple[str, str]]:
    """Check that identity values are safe to embed in messages, metric labels and log lines."""
    for field in ("id", "region", "zone"):
        value = getattr(settings.agent, field)
        if not value.isprintable() or len(value) > 253:
            yield f"agent.{field}", f"found {value[:60]!r}, expected at most 253 printable characters"
    via = settings.headers.via
    if via and _VIA.fullmatch(via) is None:
        yield "headers.via", f"found {via[:60]!r}, expected a token such as pilotfish (RFC 9110 section 7.6.3), or nothing"


def _loops(settings: Settings) -> list[tuple[str, str]]:
    dials_anything = settings.egress.unmatched == "pass" or settings.listen.transparent is not None
    if dials_anything and not settings.headers.via:
        why = "egress.unmatched is pass" if settings.egress.unmatched == "pass" else "listen.transparent is set"
        return [("headers.via", f"found nothing, expected a name while {why}: it is used to detect request loops")]
    return []


def _sizes(settings: Settings) -> list[tuple[str, str]]:
    http = settings.http
    found = []
    for field, minimum in (("head_bytes_max", 256), ("buffer_bytes_max", 1024)):
        if getattr(http, field) < minimum:
            found.append((f"http.{field}", f"found {getattr(http, field)}, expected at least {minimum}"))
    if not found and http.heads_bytes_max < http.head_bytes_max:
        found.append(("http.heads_bytes_max", f"found {http.heads_bytes_max}, expected at least http.head_bytes_max"))
    return found


def _endpoints(service: Service, path: str) -> Iterator[tuple[str, str]]:
    seen: set[str] = set()
    for index, item in enumerate(service.endpoints):
        address = item if isinstance(item, str) else item.address
        if address.lower().startswith("https://"):
            expected = "https://host[:port] without a path, and https for all of the service's endpoints"
            yield f"{path}.endpoints[{index}]", f"found {address!r}, expected {expected}"
        elif parse_address(address) is None:
            yield f"{path}.endpoints[{index}]", f"found {address!r}, expected host:port, [v6]:port or unix:/path"
        if address in seen:
            yield f"{path}.endpoints[{index}]", f"{address} appears twice; give it a weight instead"
        seen.add(address)
    answered = all(route.respond or route.redirect or route.split for route in service.routes) and service.routes
    by_model = service.model_api is not None and service.model_api.models
    if not service.endpoints and not answered and not by_model and not service.discovered and service.shards is None:
        yield f"{path}.endpoints", "found none, expected at least one (or `discovered`, or routes that all redirect, respond or split)"
