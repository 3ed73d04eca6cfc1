"""Validates the `cluster` and `announce` sections."""

import ipaddress
from typing import Final

from agent.cluster.config import ClusterConfig
from agent.cluster.validate import REGION_BYTES_MAX, WILDCARDS
from agent.cluster.validate import problems as cluster_problems
from agent.framework.config import Settings
from agent.proxy.addresses import parse_address
from agent.proxy.routing.text_validation import health_conflicts

ANNOUNCED_LENGTH_MAX: Final = 128
ANNOUNCED_WEIGHT_MAX: Final = 1_000
ANNOUNCED_TAGS_MAX: Final = 16


def validate(settings: Settings) -> list[tuple[str, str]]:
    return [*_announcements(settings), *_cluster(settings)]


def _cluster(settings: Settings) -> list[tuple[str, str]]:
    if settings.cluster is None:
        return []
    errors = [(f"cluster.{path}".rstrip("."), message) for path, message in cluster_problems(settings.cluster, settings.agent.id)]
    binds = {"cluster.bind": settings.cluster.bind}
    if settings.cluster.wan is not None:
        binds["cluster.wan.bind"] = settings.cluster.wan.bind
        if not 0 < len(settings.agent.region.encode()) <= REGION_BYTES_MAX or ":" in settings.agent.region:
            text = f"needs agent.region to be 1 to {REGION_BYTES_MAX} bytes without a colon, found {settings.agent.region[:80]!r}"
            errors.append(("cluster.wan", text))
    if settings.cluster.peers is not None:
        binds["cluster.peers.bind"] = settings.cluster.peers.bind
    for path, bind in binds.items():
        if parse_address(bind, 0) is None or bind.startswith("unix:"):
            errors.append((path, f"found {bind!r}, expected host:port or [v6]:port"))
    return errors


def _announcements(settings: Settings) -> list[tuple[str, str]]:
    errors = []
    if settings.announce and settings.cluster is None:
        errors.append(("announce", "is set, but `cluster` is not: there are no members to notify"))
    others = _non_loopback_address(settings.cluster)
    seen: set[tuple[str, int]] = set()
    for index, one in enumerate(settings.announce):
        path = f"announce[{index}]"
        if not 0 < len(one.service) <= ANNOUNCED_LENGTH_MAX:
            errors.append((f"{path}.service", f"found {one.service[:60]!r}, expected 1 to {ANNOUNCED_LENGTH_MAX} characters"))
        address = parse_address(one.address)
        if address is None or address[1] == 0 or not _is_address(address[0]):
            errors.append((f"{path}.address", f"found {one.address!r}, expected the IP address of this pod and a port"))
        elif others and ipaddress.ip_address(address[0]).is_loopback:
            text = f"found {one.address!r}, which is local to each host: expected the address at which other members reach this pod"
            errors.append((f"{path}.address", f"{text} (the cluster is at {others})"))
        elif (one.service, address[1]) in seen:
            errors.append((path, f"port {address[1]} of {one.service} is announced twice"))
        else:
            seen.add((one.service, address[1]))
        errors.extend(health_conflicts(one.health, f"{path}.health"))
        if one.weight > ANNOUNCED_WEIGHT_MAX:
            errors.append((f"{path}.weight", f"found {one.weight}, expected at most {ANNOUNCED_WEIGHT_MAX}"))
        if len(one.tags) > ANNOUNCED_TAGS_MAX or any(len(text) > ANNOUNCED_LENGTH_MAX for pair in one.tags.items() for text in pair):
            errors.append((f"{path}.tags", f"expected at most {ANNOUNCED_TAGS_MAX}, of at most {ANNOUNCED_LENGTH_MAX} characters each"))
    return errors


def _non_loopback_address(config: ClusterConfig | None) -> str:
    """Return a non-loopback cluster address, or an empty string if all members may be on one host."""
    if config is None:
        return ""
    own = config.advertise or config.bind
    for address in config.seeds if own.startswith(WILDCARDS) else (own,):
        found = parse_address(address, 0) or parse_address(f"{address}:1")
        if found is not None and _is_address(found[0]) and not ipaddress.ip_address(found[0]).is_loopback:
            return address
    return ""


def _is_address(host: str) -> bool:
    """Whether the host is an IP address other than a wildcard."""
    try:
        return not ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False
