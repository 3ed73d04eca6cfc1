"""The local fleet's application processes: taverns, shops, back ends, the link between regions, and simulated players."""

import os
import sys
from pathlib import Path
from typing import Final

from agent.tools.demo.layout import FleetLayout, Member, port_of
from agent.tools.demo.process import LocalProcess, accepts, environment
from agent.tools.demo.services import MODEL_HOST, NEXT, model_url

PLAYERS: Final = ("Ranger", "Bard")
EXAMPLE: Final = Path(__file__).parents[3] / "examples" / "roleplay"
"""Where a checkout has the package `pilotfish_roleplay`, which an installation has beside `agent`."""


def _command(module: str, *arguments: str) -> list[str]:
    return [sys.executable, "-m", f"agent.tools.demo.{module}", *arguments]


def _server(folder: Path, name: str, kind: str, module: str, address: str, arguments: list[str], **variables: str) -> LocalProcess:
    if EXAMPLE.is_dir():
        variables["PYTHONPATH"] = os.pathsep.join(filter(None, (str(EXAMPLE), os.environ.get("PYTHONPATH"))))
    command, options = _command(module, "--port", port_of(address), *arguments), {"env": environment(**variables)}
    return LocalProcess(name, kind, command, folder / f"{name}.log", accepts(address), 0 if kind == "role-play" else 1, options=options)


def _player_urls(fleet: FleetLayout) -> dict[str, str]:
    return {one.region: f"http://{one.application}/?player={player}" for one, player in zip(fleet.taverns, PLAYERS, strict=False)}


def roleplay_url(fleet: FleetLayout) -> str:
    return f"http://{fleet.link}/" if fleet.link else _player_urls(fleet)[fleet.taverns[0].region]


def roleplay(fleet: FleetLayout, folder: Path) -> list[LocalProcess]:
    """The taverns and, if there are two, the link between their regions."""
    found, link_arguments = [], []
    url = model_url()
    for member in fleet.taverns:
        variables = {
            "PILOTFISH_API": member.api,
            "ROLEPLAY_BROWSER_URL": f"http://{member.browser}",
            "ROLEPLAY_MODEL_URL": f"http://{MODEL_HOST}{url.path if url else '/v1'}",
            "ROLEPLAY_SIDECAR_PROXY": f"http://{member.egress}",
            **({} if url else {"ROLEPLAY_MODEL": "innkeeper-script"}),
        }
        arguments = [] if url else ["--scripted"]
        found.append(_server(folder, f"roleplay-{member.region}", "role-play", "tavern", member.application, arguments, **variables))
        link_arguments += ["--page", member.region, _player_urls(fleet)[member.region]]
    for target, relay in fleet.relays.items():
        link_arguments += ["--relay", port_of(relay), port_of(target)]
    return found + ([_server(folder, "roleplay-link", "role-play", "link", fleet.link, link_arguments)] if fleet.link else [])


def services(fleet: FleetLayout, folder: Path, database: dict[str, str]) -> list[LocalProcess]:
    """The shops and the back ends. `database` is added to the shops' environment."""
    sidecars = fleet.shops or fleet.taverns
    shops: list[tuple[str, str, Member]] = [(member.name, member.application, member) for member in fleet.shops]
    shops = shops or [("shop", fleet.lone_shop, sidecars[0])]
    shops += [(f"{NEXT}-{number + 1}", address, sidecars[number % len(sidecars)]) for number, address in enumerate(fleet.new_version)]
    found = []
    for number, (name, address, sidecar) in enumerate(shops):
        arguments = ["--name", name, "--delay", str(0.002 * (1 + number % 4)), "--proxy", sidecar.egress]
        arguments += ["--visits"] if database else []
        found.append(_server(folder, f"application-{name}", "applications", "shop", address, arguments, **database | sidecar.database_env))
    arguments = ["--lore", port_of(fleet.lore), "--portraits", *map(port_of, fleet.portraits), "--llm", *map(port_of, fleet.model_servers)]
    return [*found, _server(folder, "back-ends", "applications", "backends", fleet.payments, arguments)]


def players(fleet: FleetLayout, folder: Path) -> LocalProcess:
    command = _command("players", *(word for member in fleet.taverns for word in ("--tavern", member.ingress, member.api)))
    return LocalProcess("players", "players", command, folder / "players.log", lambda: True, -1, options={"env": environment()})
