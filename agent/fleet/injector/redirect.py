"""Generates the nftables or iptables rules that redirect a pod's connections to its agent."""

import ipaddress
from collections.abc import Iterable
from typing import Annotated, Literal

from msgspec import Meta, Struct

from agent.fleet.injector.constants import INGRESS_PORT, OWN_PORTS, TRANSPARENT_PORT
from agent.fleet.injector.node.gate import MARKER_ADDRESS

TABLE = "pilotfish"
_LINK_LOCAL = "fe80::/10"
"""A redirect loses the interface, without which the agent could not connect to such an address."""

# The node plugin decodes these from a pod's request, and puts them into a script that it runs as root.
_Ports = Annotated[str, Meta(pattern=r"^[0-9]{1,5}(-[0-9]{1,5})?\Z")]
_Network = Annotated[str, Meta(pattern=r"^[0-9a-fA-F:./]{1,64}\Z")]


class Redirection(Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    """What is redirected. Ports are ``80`` or ``8000-8099``, networks ``10.0.0.0/8``."""

    agent_user: int
    """The agent's UID. Its connections are exempt, or they would loop back to it."""
    outbound_ports: tuple[_Ports, ...]
    exclude_outbound_ports: tuple[_Ports, ...] = ()
    exclude_outbound_networks: tuple[_Network, ...] = ()
    inbound_port: int = 0
    families: tuple[Literal["ipv4", "ipv6"], ...] = ("ipv4",)
    all_inbound: bool = False
    exclude_inbound_ports: tuple[_Ports, ...] = ()

    def inbound_ports(self) -> str:
        return "1-65535" if self.all_inbound else str(self.inbound_port or "")

    def inbound_exceptions(self) -> tuple[str, ...]:
        return (*map(str, sorted(OWN_PORTS)), *self.exclude_inbound_ports) if self.all_inbound else ()


def nft_rules(redirection: Redirection) -> str:
    """Return a script for ``nft -f -`` that atomically replaces the rules of any earlier run."""
    return f"table inet {TABLE}\ndelete table inet {TABLE}\n{_nft_table(redirection)}"


def node_rules(redirection: Redirection) -> str:
    """Return the node plugin's script. It fails if the pod already has rules, and adds the marker for which the pod waits."""
    marker = f"ip daddr {MARKER_ADDRESS} meta l4proto tcp redirect"
    return f"create table inet {TABLE}\n{_nft_table(redirection, marker)}"


def outbound_exemptions(redirection: Redirection) -> list[str]:
    """The nft rules that leave a chain for a connection that is never redirected."""
    rules = [f"meta skuid {redirection.agent_user} return"]
    for _, keyword, networks in _exempt_networks(redirection):
        rules.append(f"{keyword} daddr {{ {', '.join(networks)} }} return")
    if redirection.exclude_outbound_ports:
        rules.append(f"tcp dport {{ {', '.join(redirection.exclude_outbound_ports)} }} return")
    return rules


def inbound_exemptions(redirection: Redirection) -> list[str]:
    return [f"tcp dport {ports} return" for ports in redirection.inbound_exceptions()]


def _nft_table(redirection: Redirection, *first_rules: str) -> str:
    rules = [*first_rules, *outbound_exemptions(redirection)]
    if redirection.outbound_ports:
        for family in redirection.families:
            rules.append(f"meta nfproto {family} tcp dport {{ {', '.join(redirection.outbound_ports)} }} redirect to :{TRANSPARENT_PORT}")
    lines = [
        f"table inet {TABLE} {{",
        "  chain outbound {",
        "    type nat hook output priority -100; policy accept;",
        *(f"    {rule}" for rule in rules),
        "  }",
    ]
    if redirection.inbound_ports():
        lines += [
            "  chain inbound {",
            "    type nat hook prerouting priority -100; policy accept;",
            '    iifname "lo" return',
            *(f"    {rule}" for rule in inbound_exemptions(redirection)),
            f"    tcp dport {redirection.inbound_ports()} redirect to :{INGRESS_PORT}",
            "  }",
        ]
    return "\n".join([*lines, "}"]) + "\n"


def _exempt_networks(redirection: Redirection) -> Iterable[tuple[str, str, list[str]]]:
    """Yield (family, nft keyword, exempt networks). The networks are the built-in and the configured exclusions."""
    excluded = [ipaddress.ip_network(text, strict=False) for text in redirection.exclude_outbound_networks]
    for version, keyword, built_in in ((4, "ip", ["127.0.0.0/8"]), (6, "ip6", ["::1/128", _LINK_LOCAL])):
        if f"ipv{version}" in redirection.families:
            networks = [*map(ipaddress.ip_network, built_in), *(network for network in excluded if network.version == version)]
            yield f"ipv{version}", keyword, [str(network) for network in ipaddress.collapse_addresses(networks)]  # type: ignore[type-var]


def iptables_rules(redirection: Redirection, family: str) -> str:
    """Return equivalent rules for ``iptables-restore --noflush`` or, for ipv6, ``ip6tables-restore --noflush``."""
    chains = ["PILOTFISH_OUT", "PILOTFISH_IN"]
    rules = [f"-A PILOTFISH_OUT -m owner --uid-owner {redirection.agent_user} -j RETURN"]
    for one, _, networks in _exempt_networks(redirection):
        if one == family:
            rules += [f"-A PILOTFISH_OUT -d {network} -j RETURN" for network in networks]
    rules += [f"-A PILOTFISH_OUT -p tcp --dport {_colon(ports)} -j RETURN" for ports in redirection.exclude_outbound_ports]
    rules += [
        f"-A PILOTFISH_OUT -p tcp --dport {_colon(ports)} -j REDIRECT --to-ports {TRANSPARENT_PORT}" for ports in redirection.outbound_ports
    ]
    if redirection.inbound_ports():
        rules += [
            "-A PILOTFISH_IN -i lo -j RETURN",
            *(f"-A PILOTFISH_IN -p tcp --dport {_colon(ports)} -j RETURN" for ports in redirection.inbound_exceptions()),
            f"-A PILOTFISH_IN -p tcp --dport {_colon(redirection.inbound_ports())} -j REDIRECT --to-ports {INGRESS_PORT}",
        ]
    hooks = ["-A OUTPUT -p tcp -j PILOTFISH_OUT", "-A PREROUTING -p tcp -j PILOTFISH_IN"]
    return "\n".join(["*nat", *(f":{chain} - [0:0]" for chain in chains), *rules, *hooks, "COMMIT"]) + "\n"


def _colon(ports: str) -> str:
    return ports.replace("-", ":")
