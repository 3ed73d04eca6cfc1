"""Registers the balancing model with the coordinator's trainer, and adds up the fleet's model traffic."""

from collections.abc import Iterable
from contextlib import suppress

import msgspec
from aiohttp import web

from agent.coordinator.part import Context, Part, Route
from agent.core.models.lifecycle import Lifecycle
from agent.core.schema import (
    Schema,
    operation,
    response_schemas,
)
from agent.features.routing.model import BALANCING_MODEL
from agent.proxy.inference.core.summary import ModelReport, ModelSummary, summarize


class BalancingPart(Part):
    name = "balancing"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        context.models[BALANCING_MODEL.name] = Lifecycle(BALANCING_MODEL)

    def routes(self) -> Iterable[Route]:
        summary = "Model calls over the last ten seconds: token rates and times to first token"
        return (Route("GET", "/v1/inference", "viewer", self._model_traffic, operation(summary, {200: "Inference"})),)

    def components(self) -> dict[str, Schema]:
        return response_schemas(Inference=list[ModelSummary])

    async def _model_traffic(self, request: web.Request) -> web.Response:
        groups: dict[tuple[str, str, str], list[ModelReport]] = {}
        for record in self.context.fleet.agents.values():
            if record.state != "alive" or not (section := record.sections.get("inference")):
                continue
            own = record.sections.get("replica", {}).get("service") or record.id
            with suppress(msgspec.ValidationError):
                for report in msgspec.convert(section, list[ModelReport]):
                    key = (own, report.model, "server") if report.service == "application" else (report.service, report.model, "client")
                    groups.setdefault(key, []).append(report)
        return web.json_response(msgspec.to_builtins([summarize(*key, groups[key]) for key in sorted(groups)]))
