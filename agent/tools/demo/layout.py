"""The local fleet's members and addresses. They are allocated up front, so that all processes can start together."""

import base64
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

from agent.core.host_port import split_address

REGIONS: Final = ("eu", "us", "ap")
ZONES: Final = "ab"
TAVERNS_MAX: Final = 2


@dataclass
class Member:
    """An agent and the application beside it: a tavern or a shop."""

    name: str
    region: str
    zone: str
    egress: str
    admin: str
    api: str
    ingress: str
    application: str
    cluster: str
    peers: str
    consensus: str
    hierarchy: str
    wan: str = ""
    gateway: str = ""
    """The addresses for gossip and for tunnels between regions, if the agent is its region's gateway."""
    replication: str = ""
    """The address of its document replica. Only a tavern's agent has one."""
    browser: str = ""
    """Where the tavern's page reaches its chats."""
    lore_tunnel: str = ""
    """A gateway's tunnel to the lore service, unless that runs in its own region."""
    sections: dict[str, Any] = field(default_factory=dict)
    """Additional sections of its configuration."""
    database_env: dict[str, str] = field(default_factory=dict)
    """Points the application at the agent's shard router."""


@dataclass
class FleetLayout:
    members: list[Member]
    coordinators: list[dict[str, str]]
    new_version: list[str]
    """Instance addresses of the shop's new version."""
    lone_shop: str
    """The shop's address in a fleet so small that every agent has a tavern."""
    payments: str
    lore: str
    portraits: list[str]
    """The old and the new version."""
    model_servers: list[str]
    link: str = ""
    """The page and switch of the link between the taverns' regions, if there are two."""
    relays: dict[str, str] = field(default_factory=dict)
    """By a listener's address, the relay through which the link's other end reaches it."""
    key: str = field(default_factory=lambda: base64.b64encode(secrets.token_bytes(32)).decode())
    token_secret: str = field(default_factory=lambda: secrets.token_urlsafe(32))
    tier: dict[str, Any] | None = None
    database: str = ""
    sharding: dict[str, Any] | None = None
    """The `database` section."""

    @property
    def taverns(self) -> list[Member]:
        return [member for member in self.members if member.replication]

    @property
    def shops(self) -> list[Member]:
        return [member for member in self.members if not member.replication]

    @property
    def gateways(self) -> list[Member]:
        return [member for member in self.members if member.gateway]

    @property
    def leaky(self) -> Member | None:
        """The shop that the printed command makes leak. Its agent samples it more often."""
        return self.shops[-1] if self.shops else None

    @property
    def lore_region(self) -> str:
        return self.taverns[-1].region


def port_of(address: str) -> str:
    return split_address(address)[1]


def plan(agents: int, regions: int, coordinators: int, port: Callable[[], int], usual: Callable[[str], str]) -> FleetLayout:
    """Allocate addresses. `usual` returns a well-known address, or a substitute if it is in use."""

    def new_address() -> str:
        return f"127.0.0.1:{port()}"

    members = []
    taverns = min(regions, TAVERNS_MAX)
    for number in range(agents):
        region, index = REGIONS[number % regions], number // regions
        is_gateway = index == 0 and regions > 1
        members.append(
            Member(
                name=f"{region}-{index + 1}",
                region=region,
                zone=ZONES[index % len(ZONES)],
                egress=new_address() if number else usual("127.0.0.1:15001"),
                admin=new_address() if number else usual("127.0.0.1:15020"),
                api=new_address() if number else usual("127.0.0.1:15030"),
                ingress=new_address(),
                application=new_address(),
                cluster=new_address(),
                peers=new_address(),
                consensus=new_address(),
                hierarchy=new_address(),
                wan=new_address() if is_gateway else "",
                gateway=new_address() if is_gateway else "",
                replication=new_address() if number < taverns else "",
                browser=new_address() if number < taverns else "",
                lore_tunnel=new_address() if is_gateway and number != taverns - 1 else "",
            )
        )
    heads = [
        {
            "name": f"coordinator-{number + 1}",
            "console": new_address() if number else usual("127.0.0.1:15040"),
            **{kind: new_address() for kind in ("admin", "agents", "api", "cluster", "consensus")},
        }
        for number in range(coordinators)
    ]
    fleet = FleetLayout(
        members,
        heads,
        new_version=[new_address(), new_address()],
        lone_shop=new_address(),
        payments=new_address(),
        lore=new_address(),
        portraits=[new_address(), new_address()],
        model_servers=[new_address(), new_address()],
    )
    if taverns > 1:
        fleet.link = new_address()
        fleet.relays = {address: new_address() for member in fleet.taverns for address in (member.replication, member.gateway)}
    return fleet
