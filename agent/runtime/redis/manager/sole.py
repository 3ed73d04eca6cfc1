"""That one manager at a time changes a cluster: each gives its connections a name, and looks whether another's is there.

Not a key with a time to live: a manager that is stopped (SIGSTOP, a long pause) still has its connections, so nobody takes its place and
then finds it awake again; one that is killed has none, so nobody waits; and it works where no key can be written, as in a cluster that is
down. Each names itself on every primary before it looks at any, so of two that begin at once at least one sees the other."""

import os
import re
import socket
from typing import Final

from agent.runtime.redis.manager.fleet import Fleet
from agent.runtime.redis.manager.node import Node, NodeError

PREFIX: Final = "pilotfish-manager:"
_CLIENT: Final = re.compile(r"\baddr=(\S+).*?\bname=(\S*).*?\bage=(\d+)")


class Held(Exception):
    """Another manager is at work. Says who, since when, and how to be rid of it where it is none any more."""


def own_name() -> str:
    """A name for the connections of this manager: host, process, and chance."""
    host = "".join(char if char.isalnum() or char in ".-" else "-" for char in socket.gethostname())
    return f"{PREFIX}{host}:{os.getpid()}:{os.urandom(4).hex()}"


async def see_that_alone(fleet: Fleet) -> None:
    """Of the fleet's access name. Raises Held; NodeError where not even one primary can be asked."""
    own = fleet.access.name
    serving = [member.id for member in fleet.topology.serving()]

    async def named(_: str, node: Node) -> None:
        await node.ask("PING")  # connects, and with that names the connection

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
                raise Held(
                    f"{name.removeprefix(PREFIX)} has been modifying this cluster for {age} s (seen on {fleet.topology.name(id_)}); "
                    f"if that process is gone, run CLIENT KILL ADDR {at} on that node"
                )
    if not asked:
        raise NodeError("cluster", "cannot check for another running manager: CLIENT LIST failed on every primary")
