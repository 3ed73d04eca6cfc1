"""Parses the listener and endpoint addresses of the configuration."""

import ipaddress
import re
from typing import Final

from agent.core.host_port import split_address
from agent.proxy.routing.config import EndpointConfig, Service
from agent.proxy.routing.endpoint import EndpointSpec

_NAME: Final = re.compile(r"[0-9A-Za-z_](?:[0-9A-Za-z_.-]{0,252}[0-9A-Za-z_.])?")
UNIX_PATH_BYTES_MAX: Final = 107
"""The maximum path length in a sockaddr_un."""


def parse_address(text: str, port_min: int = 1) -> tuple[str, int] | None:
    """Host and port of ``host:port`` or ``[v6]:port``; path and 0 of ``unix:/path``; None for anything else."""
    if text.startswith("unix:/"):
        path = text[5:]
        return (path, 0) if len(path.encode("utf-8", "replace")) <= UNIX_PATH_BYTES_MAX and "\0" not in path else None
    host, port = split_address(text)
    if not re.fullmatch("[0-9]{1,5}", port) or not port_min <= int(port) < 65_536:
        return None
    if host.startswith("[") and host.endswith("]"):
        try:
            return str(ipaddress.IPv6Address(host[1:-1])), int(port)
        except ValueError:
            return None
    labels_valid = all(0 < len(label) <= 63 for label in host.removesuffix(".").split("."))
    return (host, int(port)) if labels_valid and _NAME.fullmatch(host) else None


def listen_addresses(value: str | tuple[str, ...] | None) -> list[str]:
    """A listener's addresses, whether one, several or none are configured."""
    if value is None:
        return []
    return [value] if isinstance(value, str) else list(value)


def endpoint_specs(service: Service) -> list[EndpointSpec]:
    """The endpoints of a (valid) service as written, names not yet resolved."""
    specs = []
    for item in service.endpoints:
        config = item if isinstance(item, EndpointConfig) else EndpointConfig(address=item)
        address = parse_address(config.address)
        if address is not None:
            specs.append(EndpointSpec(address[0], address[1], config.weight, config.zone, config.region, identity=config.identity))
    return specs
