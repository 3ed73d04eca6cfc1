"""Gives the coordinator's console the replication status that agents report."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec
from aiohttp import web

from agent.coordinator.part import Part, Route
from agent.core.schema import TEXT, Schema, array, fields, operation, response_schema
from agent.documents.stats import ReplicaStatus

ROWS_MAX: Final = 200


class ReplicationPart(Part):
    name = "replication"

    def routes(self) -> Iterable[Route]:
        summary = f"Lag, backlog and conflicts of up to {ROWS_MAX} document replicas"
        return (Route("GET", "/v1/replication", "viewer", self.replicas, operation(summary, {200: "Replication"})),)

    def components(self) -> dict[str, Schema]:
        return {"Replication": array(fields(agent=TEXT, **response_schema(ReplicaStatus)["properties"]))}

    async def replicas(self, request: web.Request) -> web.Response:
        rows = []
        for record in self.context.fleet.agents.values():
            if record.state == "alive" and (report := record.sections.get("documents")):
                with suppress(msgspec.ValidationError):
                    rows.append({"agent": record.id, **msgspec.convert(report, ReplicaStatus)})
        return web.json_response(sorted(rows, key=lambda row: (row["region"], row["agent"]))[:ROWS_MAX])
