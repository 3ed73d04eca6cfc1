"""Gives the coordinator's console the status that gateways report."""

from collections.abc import Iterable
from contextlib import suppress

import msgspec
from aiohttp import web

from agent.coordinator.part import Part, Route
from agent.core.schema import TEXT, Schema, array, fields, operation, response_schema
from agent.network.status import GatewayStatus


class NetworkPart(Part):
    name = "network"

    def routes(self) -> Iterable[Route]:
        summary = "Paths, links and traffic classes of the regional gateways"
        return (Route("GET", "/v1/network", "viewer", self.gateways, operation(summary, {200: "Network"})),)

    def components(self) -> dict[str, Schema]:
        return {"Network": array(fields(agent=TEXT, **response_schema(GatewayStatus)["properties"]))}

    async def gateways(self, request: web.Request) -> web.Response:
        rows = []
        for record in self.context.fleet.agents.values():
            if record.state == "alive" and (report := record.sections.get("network")):
                with suppress(msgspec.ValidationError):
                    rows.append({"agent": record.id, **msgspec.to_builtins(msgspec.convert(report, GatewayStatus))})
        return web.json_response(sorted(rows, key=lambda row: (row["region"], row["agent"])))
