"""Adds the role-play app to the local fleet: one instance, beside an agent with `documents`, in each of two regions."""

import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from agent.cli.local.members import Member
from agent.cli.local.process import LocalProcess, accepts, environment

HOST: Final = "127.0.0.1"
PLAYERS: Final = ("Ranger", "Bard")
MODEL_HOST: Final = "llm.test"


def _route_to_model(member: Member) -> dict[str, str]:
    """Make the server in $ROLEPLAY_MODEL_URL a service of the member. Returns the variables that point the app at it."""
    url = urlsplit(os.environ.get("ROLEPLAY_MODEL_URL", ""))
    if not url.geturl():
        return {}
    if url.scheme not in ("http", "https") or not url.hostname:
        raise RuntimeError(f"ROLEPLAY_MODEL_URL: found {url.geturl()!r}, expected a URL such as http://127.0.0.1:8000/v1")
    member.services["llm"] = {"hosts": [MODEL_HOST], "endpoints": [f"{url.scheme}://{url.netloc}"], "model_api": {}}
    return {"ROLEPLAY_MODEL_URL": f"http://{MODEL_HOST}{url.path}", "ROLEPLAY_SIDECAR_PROXY": f"http://{member.egress}"}


def add_roleplay(members: list[Member], folder: Path, port: Callable[[], int]) -> tuple[list[LocalProcess], str]:
    """Extend the hosting members' configuration. Returns the processes to start and the demo's URL."""

    def process(name: str, module: str, listen: int, arguments: list[str], **variables: str) -> LocalProcess:
        command = [sys.executable, "-m", f"agent.cli.local.{module}", "--port", str(listen), *arguments]
        options = {"env": environment(**variables)}
        return LocalProcess(name, "role-play", command, folder / f"{name}.log", accepts(f"{HOST}:{listen}"), 0, options=options)

    hosts = [member for member in members if member.wan] or members[:1]
    processes, link_arguments = [], []
    for member, player in zip(hosts, PLAYERS, strict=False):
        api, app, replication, relay = f"{HOST}:{port()}", port(), port(), port()
        documents = {"data": str(folder / f"{member.name}-documents"), "bind": f"{HOST}:{replication}", "advertise": f"{HOST}:{relay}"}
        member.sections |= {"api": {"listen": api}, "documents": documents | {"personas": {"messages_max": 0}}}
        processes.append(process(f"roleplay-{member.region}", "roleplay", app, [], PILOTFISH_API=api, **_route_to_model(member)))
        url = f"http://{HOST}:{app}/?player={player}"
        link_arguments += ["--relay", str(relay), str(replication), "--page", member.region, url]
    if len(processes) == 1:
        return processes, url
    link = port()
    return [*processes, process("roleplay-link", "link", link, link_arguments)], f"http://{HOST}:{link}/"
