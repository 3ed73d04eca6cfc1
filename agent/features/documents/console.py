"""Gives the coordinator's console the replication status that agents report."""

from typing import Final

from aiohttp import web

from agent.core.schema import TEXT, Named, array, fields, response_schema
from agent.documents.stats import ReplicaStatus
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.record import live_reports
from agent.fleet.coordinator.report import Section
from agent.runtime.routes import Route

ROWS_MAX: Final = 200
SECTION: Final = Section("documents", ReplicaStatus)
_REPLICAS: Final = Named("Replication", array(fields(agent=TEXT, **response_schema(ReplicaStatus)["properties"])))


class ReplicationPart(Part):
    name = "replication"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        context.fleet.sections.add(SECTION)

    @Route("GET", "/v1/replication", "viewer", f"Lag, backlog and conflicts of up to {ROWS_MAX} document replicas", _REPLICAS)
    async def replicas(self, request: web.Request) -> web.Response:
        reports = live_reports(self.context.fleet.agents.values())
        rows = [{"agent": agent, **status} for agent, report in reports.items() if (status := report.get(SECTION)) is not None]
        return web.json_response(sorted(rows, key=lambda row: (row["region"], row["agent"]))[:ROWS_MAX])
