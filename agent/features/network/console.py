"""Gives the coordinator's console the status that gateways report."""

from typing import Final

import msgspec
from aiohttp import web

from agent.cluster.network.status import GatewayStatus
from agent.core.schema import TEXT, Named, array, fields, response_schema
from agent.core.text import plural
from agent.fleet.control.core.health import Finding
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.record import live_reports
from agent.fleet.coordinator.report import Section
from agent.runtime.routes import Route

SECTION: Final = Section("network", GatewayStatus)
_GATEWAYS: Final = Named("Network", array(fields(agent=TEXT, **response_schema(GatewayStatus)["properties"])))


class NetworkPart(Part):
    name = "network"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        context.fleet.sections.add(SECTION)
        context.checks["network"] = self._check_health

    def _reports(self) -> dict[str, GatewayStatus]:
        reports = live_reports(self.context.fleet.agents.values())
        return {agent: status for agent, report in reports.items() if (status := report.get(SECTION)) is not None}

    def _check_health(self) -> Finding | None:
        gateways = self._reports().values()
        if not gateways:
            return None
        links = [link.up for gateway in gateways for link in gateway.links]
        problems = {f"{gateway.region}: {one.text}": one.severe for gateway in gateways for one in gateway.problems}
        return Finding(
            f"{sum(links)} of {plural(len(links), 'link')} up",
            warnings=[text for text, is_severe in problems.items() if not is_severe],
            failures=[text for text, is_severe in problems.items() if is_severe],
        )

    @Route("GET", "/v1/network", "viewer", "Paths, links and traffic classes of the regional gateways", _GATEWAYS)
    async def gateways(self, request: web.Request) -> web.Response:
        rows = [{"agent": agent, **msgspec.to_builtins(report)} for agent, report in self._reports().items()]
        return web.json_response(sorted(rows, key=lambda row: (row["region"], row["agent"])))
