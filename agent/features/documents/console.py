"""Gives the coordinator's console the replication status that agents report."""

from collections.abc import Iterable
from typing import Final

from aiohttp import web

from agent.core.schema import TEXT, Schema, array, fields, operation, response_schema
from agent.documents.stats import ReplicaStatus
from agent.fleet.coordinator.part import Context, Part, Route
from agent.fleet.coordinator.record import live_reports
from agent.fleet.coordinator.report import Section

ROWS_MAX: Final = 200
SECTION: Final = Section("documents", ReplicaStatus)


class ReplicationPart(Part):
    name = "replication"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        context.fleet.sections.add(SECTION)

    def routes(self) -> Iterable[Route]:
        summary = f"Lag, backlog and conflicts of up to {ROWS_MAX} document replicas"
        return (Route("GET", "/v1/replication", "viewer", self.replicas, operation(summary, {200: "Replication"})),)

    def components(self) -> dict[str, Schema]:
        return {"Replication": array(fields(agent=TEXT, **response_schema(ReplicaStatus)["properties"]))}

    async def replicas(self, request: web.Request) -> web.Response:
        reports = live_reports(self.context.fleet.agents.values())
        rows = [{"agent": agent, **status} for agent, report in reports.items() if (status := report.get(SECTION)) is not None]
        return web.json_response(sorted(rows, key=lambda row: (row["region"], row["agent"]))[:ROWS_MAX])
