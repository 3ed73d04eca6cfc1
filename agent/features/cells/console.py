"""Gives the coordinator's console the status of cells that an agent reports."""

from typing import Final

from aiohttp import web

from agent.core.schema import Named
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.record import live_reports
from agent.fleet.coordinator.report import Section
from agent.roleplay.cells.responses import CellsStatus, CellStatus
from agent.runtime.routes import Route

SECTION: Final = Section("cells", CellsStatus)


class CellsPart(Part):
    name = "cells"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        context.fleet.sections.add(SECTION)
        context.problem_sources["cells"] = self._problems

    @Route("GET", "/v1/cells", "viewer", "Each cell's users and headroom", Named("Cells", list[CellStatus]))
    async def cells(self, request: web.Request) -> web.Response:
        return web.json_response(self._cells())

    async def _problems(self) -> list[str]:
        return [f"cell {cell['name']}: {cell['problem']}" for cell in self._cells() if cell["problem"]]

    def _cells(self) -> list[CellStatus]:
        for report in live_reports(self.context.fleet.agents.values()).values():
            if (status := report.get(SECTION)) is not None:
                return status["cells"]
        return []
