"""Lets only one manager change a cluster: each names its connections, and searches CLIENT LIST for another manager's.

Unlike a key with a TTL, a connection outlasts a paused process, ends with a killed one, and works when the cluster refuses writes. A
manager connects to every primary before it lists any, so if two start together, at least one sees the other.
"""

import os
import re
import socket
from typing import Final

from agent.cache.redis.manager.fleet import Fleet
from agent.cache.redis.manager.node import Node, NodeError

PREFIX: Final = "pilotfish-manager:"
_CLIENT: Final = re.compile(r"\baddr=(\S+).*?\bname=(\S*).*?\bage=(\d+)")


class ClusterBusy(Exception):
    """Another manager is running, or the cluster needs repair first."""


def client_name() -> str:
    """A unique name for this manager's connections."""
    host = "".join(char if char.isalnum() or char in ".-" else "-" for char in socket.gethostname())
    return f"{PREFIX}{host}:{os.getpid()}:{os.urandom(4).hex()}"


async def ensure_exclusive(fleet: Fleet) -> None:
    """Raises ClusterBusy if another manager is connected, and NodeError if no primary can be checked."""
    own = fleet.access.name
    serving = [member.id for member in fleet.topology.serving()]

    async def named(_: str, node: Node) -> None:
        await node.ask("PING")  # connecting sets the client name

    async def listed(_: str, node: Node) -> str:
        return await node.text("CLIENT", "LIST")

    await fleet.each(serving, named)
    asked = 0
    for id_, answer in (await fleet.each(serving, listed)).items():
        if not isinstance(answer, str):
            continue
        asked += 1
        for line in answer.splitlines():
            match = _CLIENT.search(line)
            if match and match.group(2).startswith(PREFIX) and match.group(2) != own:
                at, name, age = match.groups()
                raise ClusterBusy(
                    f"{name.removeprefix(PREFIX)} has been modifying this cluster for {age} s (seen on {fleet.topology.name(id_)}); "
                    f"if that process is gone, run CLIENT KILL ADDR {at} on that node"
                )
    if not asked:
        raise NodeError("cluster", "cannot check for another running manager: CLIENT LIST failed on every primary")
