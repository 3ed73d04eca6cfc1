"""Generates the configuration files of the local fleet's agents and coordinators."""

import base64
import secrets
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import yaml

from agent.cli.local.process import LocalProcess, accepts, answers, environment

REGIONS: Final = ("eu", "us", "ap")
ZONES: Final = "ab"
SERVICE: Final = "shop"
NEXT: Final = "shop-2"
"""The service's new version, for a rollout."""
PAGES: Final = {"path": "/health", "interval": "1s"}


@dataclass
class Member:
    """An agent and the application beside it."""

    name: str
    region: str
    zone: str
    egress: str
    admin: str
    ingress: str
    application: str
    cluster: str
    peers: str
    wan: str = ""
    """WAN address, if the agent is its region's gateway."""
    sections: dict[str, Any] = field(default_factory=dict)
    """Additional sections of its configuration."""
    services: dict[str, Any] = field(default_factory=dict)
    """Additional services."""
    database_env: dict[str, str] = field(default_factory=dict)
    """Points the application at the agent's shard router."""


@dataclass
class FleetLayout:
    """The fleet's layout. Addresses are allocated up front, so that all processes can start together."""

    members: list[Member]
    coordinators: list[dict[str, str]]
    new_version: list[str]
    """Instance addresses of the new version."""
    key: str = field(default_factory=lambda: base64.b64encode(secrets.token_bytes(32)).decode())
    tier: dict[str, Any] | None = None
    database: str = ""
    sharding: dict[str, Any] | None = None
    """The `database` section."""


def plan(agents: int, regions: int, coordinators: int, port: Callable[[], int], usual: Callable[[str], str]) -> FleetLayout:
    """Allocate addresses. `usual` returns a well-known address, or a substitute if it is in use."""

    def new_address() -> str:
        return f"127.0.0.1:{port()}"

    members = []
    for number in range(agents):
        region, index = REGIONS[number % regions], number // regions
        members.append(
            Member(
                name=f"{region}-{index + 1}",
                region=region,
                zone=ZONES[index % len(ZONES)],
                egress=new_address() if number else usual("127.0.0.1:15001"),
                admin=new_address() if number else usual("127.0.0.1:15020"),
                ingress=new_address(),
                application=new_address(),
                cluster=new_address(),
                peers=new_address(),
                wan=new_address() if index == 0 and regions > 1 else "",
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
    return FleetLayout(members, heads, [new_address(), new_address()])


def coordinator(fleet: FleetLayout, own: dict[str, str]) -> dict[str, Any]:
    """Build a coordinator replica's configuration."""
    found: dict[str, Any] = {
        "agent": {"id": own["name"]},
        "listen": {"admin": own["admin"]},
        "coordinator": {
            "listen": own["console"],
            "anonymous": "admin",
            "agents": {"bind": own["agents"], "security": {"keys": [fleet.key]}},
        },
    }
    if fleet.sharding is not None:
        found["database"] = {"listen": "127.0.0.1:0", **fleet.sharding}
    if len(fleet.coordinators) > 1:
        found["coordinator"]["store"] = {"kind": "group"}
        found["api"] = {"listen": own["api"]}
        found["cluster"] = {
            "name": "coordinators",
            "preset": "local",
            "bind": own["cluster"],
            "seeds": [other["cluster"] for other in fleet.coordinators],
            "keys": [fleet.key],
        }
        found["consensus"] = {
            "bind": own["consensus"],
            "group": "coordinators",
            "memory": True,
            "bootstrap": [other["name"] for other in fleet.coordinators],
            "timing": {"settle": "1s"},
        }
    return found


def agent(fleet: FleetLayout, own: Member) -> dict[str, Any]:
    """Build an agent's configuration. It announces its application's ingress, and its egress reaches every instance."""
    cache = {"enabled": True, "tiers": True, "stale_if_error": "60s"}
    retries = {"on": ["connect-failure", "reset", "gateway-error", "5xx"]}
    near = [other.cluster for other in fleet.members if other.region == own.region]
    cluster: dict[str, Any] = {
        "name": "laptop",
        "preset": "local",
        "bind": own.cluster,
        "seeds": near,
        "keys": [fleet.key],
        "peers": {"bind": own.peers},
    }
    if own.wan:
        cluster["wan"] = {"bind": own.wan, "seeds": [other.wan for other in fleet.members if other.wan], "preset": "local"}
    services: dict[str, Any] = {
        # List the local instance, so there is an endpoint before discovery.
        SERVICE: {"hosts": ["*"], "endpoints": [own.ingress], "discovered": True, "cache": cache, "retries": retries},
        NEXT: {"endpoints": fleet.new_version, "cache": cache, "retries": retries, "health": PAGES},
    }
    if fleet.database:
        services["database"] = {"endpoints": [fleet.database], "health": {"tcp": True, "interval": "2s"}}
    return {
        "agent": {"id": own.name, "region": own.region, "zone": own.zone},
        "listen": {"egress": own.egress, "ingress": own.ingress, "admin": own.admin},
        "drain": {"delay": "0s", "timeout": "3s"},
        "application": {"endpoints": [own.application], "health": PAGES},
        "announce": [{"service": SERVICE, "address": own.ingress, "health": PAGES}],
        "services": services | own.services,
        "cluster": cluster,
        "control": {
            "coordinators": [head["agents"] for head in fleet.coordinators],
            "service": SERVICE,
            "interval": "1s",
            "security": {"keys": [fleet.key]},
        },
        **({"tiers": {"l2": fleet.tier}} if fleet.tier is not None else {}),
        **own.sections,
    }


def parts(fleet: FleetLayout, folder: Path, database: dict[str, str]) -> list[LocalProcess]:
    """Write the configuration files and return the processes. `database` is added to the applications' environment."""
    found = []
    for head in fleet.coordinators:
        command = _written(folder, "coordinator", head["name"], coordinator(fleet, head))
        leads = answers(head["console"], "/v1/status", lambda status: bool(status["leader"]))
        found.append(
            LocalProcess(head["name"], "coordinator", command, folder / f"{head['name']}.log", leads, 1, options={"env": environment()})
        )
    for member in fleet.members:
        command = _written(folder, "agent", member.name, agent(fleet, member))
        ready = answers(member.admin, "/readyz")
        found.append(LocalProcess(member.name, "agents", command, folder / f"{member.name}.log", ready, 0, options={"env": environment()}))
    places = [(f"application of {member.name}", member.name, member.application) for member in fleet.members]
    places += [(f"{NEXT} {number + 1}", f"{NEXT}-{number + 1}", address) for number, address in enumerate(fleet.new_version)]
    for number, (name, instance, address) in enumerate(places):
        delay_s = 0.002 * (1 + number % 4)
        command = [sys.executable, "-m", "agent.cli.demo_app", instance, str(delay_s), "0", address, *(["visits"] if database else [])]
        env = environment(**database | fleet.members[number % len(fleet.members)].database_env)
        log = folder / f"application-{instance}.log"
        found.append(LocalProcess(name, "applications", command, log, accepts(address), 1, options={"env": env}))
    return found


def _written(folder: Path, kind: str, name: str, config: dict[str, Any]) -> list[str]:
    path = folder / f"{name}.yaml"
    path.touch(0o600)  # it holds keys and passwords
    path.write_text(yaml.safe_dump(config, sort_keys=False), encoding="utf-8")
    return [sys.executable, "-m", "agent", kind, "--config", str(path)]
