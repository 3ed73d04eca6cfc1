"""Gives the coordinator's console the status of cells that an agent reports."""

from collections.abc import Iterable
from contextlib import suppress

import msgspec
from aiohttp import web

from agent.cells.responses import CellsStatus, CellStatus
from agent.coordinator.part import Part, Route
from agent.core.schema import Schema, array, operation, response_schema


class CellsPart(Part):
    name = "cells"

    def routes(self) -> Iterable[Route]:
        return (Route("GET", "/v1/cells", "viewer", self.cells, operation("Each cell's users and headroom", {200: "Cells"})),)

    def components(self) -> dict[str, Schema]:
        return {"Cells": array(response_schema(CellStatus))}

    async def cells(self, request: web.Request) -> web.Response:
        for record in self.context.fleet.agents.values():
            if record.state == "alive" and (report := record.sections.get("cells")):
                with suppress(msgspec.ValidationError):
                    return web.json_response(msgspec.convert(report, CellsStatus)["cells"])
        return web.json_response([])
