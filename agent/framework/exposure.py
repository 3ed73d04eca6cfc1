"""Finds what a configuration leaves unprotected, for `check`, `doctor` and the log."""

from collections.abc import Iterable, Iterator, Mapping
from functools import reduce
from ipaddress import ip_address
from typing import cast

from agent.core.host_port import host_of, port_of
from agent.fleet.identity.callers import injected_callers
from agent.fleet.ports import in_ranges
from agent.framework.config import Settings
from agent.framework.spec import FeatureSpec, enabled_specs


def is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _intercepted_peer_ports(settings: Settings, specs: Iterable[FeatureSpec], environ: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    identity = settings.identity
    if identity is None or identity.excluded_ports is None:
        return
    callers = injected_callers(environ)
    if identity.mode != "strict" and identity.authorization is None and not (callers and callers.allow):
        return
    for port in (port for spec in specs for port in spec.ports):
        address = reduce(lambda section, field: getattr(section, field, None), port.setting.split("."), cast(object, settings))
        host, number = host_of(str(address)), port_of(str(address))
        if number is not None and not is_loopback(host) and not in_ranges(number, identity.excluded_ports):
            yield port.setting, f"UNREACHABLE: mTLS refuses other agents on port {number}; use a port in pilotfish.io/exclude-inbound-ports"


def has_certificate(settings: Settings) -> bool:
    return settings.identity is not None or (settings.cluster is not None and settings.cluster.tls is not None)


def member_exposures(settings: Settings) -> Iterator[tuple[str, str]]:
    """Yield (config path, warning) for what other members can do with documents. Only `doctor` reports these: most are defaults."""
    if settings.documents is None or settings.cluster is None:
        return
    access = settings.access
    everything = "any agent with the cluster's keys can read and change all documents and chats, and obtain user tokens"
    if access is None or access.members is None:
        yield "access.members", f"not set, so {everything}"
    elif not has_certificate(settings):
        yield "access.members", "this agent has no certificate, so strict data agents refuse it; configure `identity`"
    elif access.members.mode == "permissive":
        yield "access.members.mode", f"permissive, so {everything}"
    elif access.anonymous == "admin" or any(grant.resource in ("documents", "rooms") for grant in access.grants.get("anonymous", ())):
        yield "access.members", "every member has the anonymous role and grants, which cover documents or rooms"
    elif settings.documents.role == "client" and settings.rooms is not None and settings.rooms.browser is not None:
        yield "rooms.browser.secrets", "this agent is not a data agent, but can sign a token for any user"


def exposures(settings: Settings, specs: Iterable[FeatureSpec], environ: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield (config path, warning)."""
    specs = tuple(specs)
    yield from _intercepted_peer_ports(settings, specs, environ)
    access = settings.access
    if access is not None and not access.anonymous and not access.grants.get("anonymous"):
        return
    tls = access.tls if access is not None else None
    listeners = {"listen.admin": settings.listen.admin, "access.tls.admin": tls.admin if tls else None}
    if any(spec.name == "api" for spec in enabled_specs(specs, settings)):
        listeners |= {"api.listen": settings.api.listen, "access.tls.api": tls.api if tls else None}
    fix = "configure `access`" if access is None else "remove the anonymous role and grants"
    for path, address in listeners.items():
        if address and not address.startswith("unix:") and not is_loopback(host_of(address)):
            yield path, f"UNAUTHENTICATED: {address} serves other hosts without credentials; {fix}, or listen on loopback"
