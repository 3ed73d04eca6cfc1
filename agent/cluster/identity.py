"""This member's advertised address and metadata, in Serf's format and within memberlist's 512-byte limit."""

import socket
from fcntl import ioctl
from functools import lru_cache
from sys import intern
from typing import Final

from msgspec import Struct

from agent import __version__
from agent.cluster.discovery import parse_place
from agent.cluster.swim.errors import WireError
from agent.cluster.swim.serf import decode_tags, encode_tags
from agent.core import releases
from agent.core.host_port import Place, host_of, port_of

GOSSIP_VERSION: Final = "2"
"""Version of our user messages. Members without one, such as Serf agents, take part only in membership.

Version 1 (release 0.9) has the same messages, but does not qualify the names of objects with the Kubernetes namespace.
"""
OLD_GOSSIP_VERSION: Final = "1"
WILDCARDS: Final = ("0.0.0.0", "::")
SIOCGIFADDR: Final = 0x8915
"""Linux's request for the address of an interface (netdevice(7))."""
ANYWHERE: Final = "192.0.2.1"
"""A documentation address (RFC 5737), used only to ask the kernel for a source address. No packet is sent."""


class Profile(Struct, frozen=True):
    """A member's advertised metadata."""

    region: str = ""
    zone: str = ""
    roles: tuple[str, ...] = ()
    admin: str = ""
    """Address of its admin API."""
    version: str = ""
    gossip: str = ""
    """Version of our own gossip; empty for a member of another program."""
    tags: dict[str, str] = {}


def own_profile(region: str, zone: str, admin: str, tags: dict[str, str]) -> Profile:
    return Profile(region[:64], zone[:64], ("pilotfish",), admin[:64], __version__, GOSSIP_VERSION, tags)


def encode_profile(profile: Profile) -> bytes:
    """Encode a profile as member metadata. Raises ValueError if it is too large."""
    own = {
        "role": ",".join(profile.roles),
        "region": profile.region,
        "zone": profile.zone,
        "admin": profile.admin,
        "version": profile.version,
        "pilotfish": profile.gossip,
    }
    return encode_tags({**profile.tags, **{key: value for key, value in own.items() if value}})


@lru_cache(maxsize=4096)
def decode_profile(meta: bytes) -> Profile:
    """Decode member metadata. Malformed metadata gives an empty profile."""
    try:
        tags = {intern(key): intern(value) for key, value in decode_tags(meta).items()}  # mostly identical across members
    except WireError:
        return Profile()
    roles = tuple(role for role in tags.pop("role", "").split(",") if role)
    known = {name: tags.pop(name, "") for name in ("region", "zone", "admin", "version")}
    return Profile(roles=roles, gossip=tags.pop("pilotfish", ""), tags=tags, **known)


def version_objection(name: str, meta: bytes) -> str:
    """Why this member's release cannot run beside ours, or an empty string."""
    profile = decode_profile(meta)
    return releases.refusal(name, profile.version) if profile.gossip and not releases.is_supported(profile.version) else ""


def address_bytes(host: str) -> bytes:
    """Pack an IP address into 4 or 16 bytes. Raises OSError if it is invalid."""
    return socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)


def place_to_bind(bind: str) -> Place:
    """Parse a bind address. Port 0 picks a free port."""
    return (host_of(bind), 0) if port_of(bind) == 0 else parse_place(bind, 0)


def advertised(advertise: str, bound: Place, towards: str = "") -> Place:
    """Return the address to advertise. In order of preference: the configured one, the bound one, the source address for `towards`, or an
    interface's.

    Raises OSError if a name does not resolve or no address can be determined.
    """
    if advertise:
        host, port = parse_place(advertise, bound[1])
        return _resolved(host), port
    if bound[0] not in WILDCARDS:
        return bound
    family = socket.AF_INET6 if bound[0] == "::" else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect((towards or ("2001:db8::1" if family == socket.AF_INET6 else ANYWHERE), 9))
            return str(probe.getsockname()[0]), bound[1]
        except OSError:  # no route out of this network
            return (_interface_ipv6() or "::1" if family == socket.AF_INET6 else _interface_ipv4(probe) or "127.0.0.1"), bound[1]


def _interface_ipv4(probe: socket.socket) -> str:
    """Return the first non-loopback IPv4 address, or an empty string."""
    for _, name in socket.if_nameindex():
        try:
            found = ioctl(probe, SIOCGIFADDR, name.encode().ljust(40, b"\0"))
        except OSError:  # the interface has no address
            continue
        address = socket.inet_ntoa(found[20:24])
        if not address.startswith("127."):
            return address
    return ""


def _interface_ipv6() -> str:
    """Return the first IPv6 address with global scope, or an empty string."""
    try:
        with open("/proc/net/if_inet6", encoding="ascii") as file:
            rows = [line.split() for line in file]
    except OSError:
        return ""
    return next((socket.inet_ntop(socket.AF_INET6, bytes.fromhex(row[0])) for row in rows if row[3] == "00"), "")


def _resolved(host: str) -> str:
    return str(socket.getaddrinfo(host, 1, type=socket.SOCK_DGRAM)[0][4][0])
