"""``python -m loadtest.fleet_stream.coordinator FILE``: a coordinator with an extra part that publishes on request."""

import asyncio
import os
import sys
from pathlib import Path
from time import perf_counter
from typing import Final

from aiohttp import web

from agent.app.settings import load
from agent.cli.commands import agent as agent_command
from agent.core.schema import ANYTHING, Named
from agent.features.coordinator import feature as coordinator_wiring
from agent.fleet.coordinator.part import Part
from agent.runtime.routes import Route

TOPIC: Final = "loadtest"
PATIENCE_S: Final = 900.0


class Publisher(Part):
    """POST /v1/loadtest?bytes=N publishes an N-byte document, and responds once all live agents have applied it."""

    name = "loadtest"

    @Route("POST", "/v1/loadtest", "admin", "Publish, and wait for all agents", Named("Published", ANYTHING))
    async def publish(self, request: web.Request) -> web.Response:
        fleet = self.context.fleet
        body = os.urandom(int(request.query["bytes"]))
        began = perf_counter()
        version = fleet.publish(TOPIC, body)
        published = perf_counter()
        wanted = sum(record.state == "alive" for record in fleet.agents.values())
        acked = 0
        async with asyncio.timeout(PATIENCE_S):
            while acked < wanted:
                await asyncio.sleep(0.02)
                acked = sum(each == version for each in fleet.acked(TOPIC).values())
        ended = perf_counter()
        return web.json_response({"agents": acked, "call_ms": (published - began) * 1000, "last_ack_ms": (ended - began) * 1000})

    @Route("GET", "/v1/loadtest", "viewer", "Count the agents by state", Named("AgentStates", ANYTHING))
    async def look(self, request: web.Request) -> web.Response:
        states: dict[str, int] = {}
        for record in self.context.fleet.agents.values():
            states[record.state] = states.get(record.state, 0) + 1
        return web.json_response(states)


def main(path: Path) -> int:
    """Serve until signalled."""
    builtin_parts = coordinator_wiring.parts
    coordinator_wiring.parts = lambda config: [*builtin_parts(config), Publisher]
    return agent_command.serve(path, load(path, os.environ))


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
