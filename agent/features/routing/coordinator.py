"""Registers the balancing model with the coordinator's trainer, and adds up the fleet's model traffic."""

from typing import Final

import msgspec
from aiohttp import web

from agent.core.models.lifecycle import Lifecycle
from agent.core.schema import Named
from agent.features.routing.model import BALANCING_MODEL
from agent.features.routing.summary import ModelReport, ModelSummary, summarize
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.record import live_reports
from agent.fleet.coordinator.report import Section
from agent.runtime.routes import Route

SECTION: Final = Section("inference", list[ModelReport])


class BalancingPart(Part):
    name = "balancing"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        context.fleet.sections.add(SECTION)
        context.models[BALANCING_MODEL.name] = Lifecycle(BALANCING_MODEL)

    @Route(
        "GET",
        "/v1/inference",
        "viewer",
        "Model calls over the last ten seconds: token rates and times to first token",
        Named("Inference", list[ModelSummary]),
    )
    async def _model_traffic(self, request: web.Request) -> web.Response:
        groups: dict[tuple[str, str, str], list[ModelReport]] = {}
        for agent, report in live_reports(self.context.fleet.agents.values()).items():
            own = report.replica.service or agent
            for calls in report.get(SECTION) or ():
                key = (own, calls.model, "server") if calls.service == "application" else (calls.service, calls.model, "client")
                groups.setdefault(key, []).append(calls)
        return web.json_response(msgspec.to_builtins([summarize(*key, groups[key]) for key in sorted(groups)]))
