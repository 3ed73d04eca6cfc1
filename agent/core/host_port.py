"""Splits and joins ``host:port`` and ``[IPv6]:port``. `agent.proxy.addresses` validates configured addresses on top of this."""

Place = tuple[str, int]
"""A socket address: the IP address as text, and the port."""

_WILDCARDS = ("0.0.0.0", "::")


def split_address(address: str) -> tuple[str, str]:
    """Return the host as written, with any brackets, and the port's text. Without a colon, the host is empty."""
    host, _, port = address.rpartition(":")
    return host, port


def host_of(address: str) -> str:
    """Return the host, without brackets."""
    return split_address(address)[0].strip("[]")


def port_of(address: str) -> int | None:
    """Return the port, or None if the address does not end in a number."""
    port = split_address(address)[1]
    return int(port) if port.isdecimal() else None


def host_and_port(address: str) -> tuple[str, int]:
    """Return the arguments for `bind` or `connect`. Raises ValueError if the port is not a number."""
    host, port = split_address(address)
    return host.strip("[]"), int(port)


def split_optional_port(address: str, default_port: int) -> tuple[str, str]:
    """Return the host, without brackets, and the port's text. Also accepts ``host``, ``[IPv6]`` and a bare IPv6 address."""
    host, port = split_address(address)
    is_bare_ipv6 = ":" in host and not host.startswith("[")
    if ":" not in address or is_bare_ipv6 or address.endswith("]"):
        host, port = address, str(default_port)
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    return host, port


def join_address(host: str, port: int) -> str:
    """Return ``host:port``, with an IPv6 host in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def binds_overlap(first: str, second: str) -> bool:
    """Whether two listeners would compete for one port: on the same host, or because one listens on all hosts of the IP family."""
    port = port_of(first)
    if not port or port != port_of(second):
        return False
    first_host, second_host = host_of(first), host_of(second)
    is_same_family = (":" in first_host) == (":" in second_host)
    has_wildcard = first_host in _WILDCARDS or second_host in _WILDCARDS
    return first_host == second_host or (is_same_family and has_wildcard)
