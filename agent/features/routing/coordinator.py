"""Registers the balancing model with the coordinator's trainer, and adds up the fleet's model traffic."""

from collections.abc import Iterable
from contextlib import suppress

import msgspec
from aiohttp import web

from agent.coordinator.part import Context, Part, Route
from agent.core.inference.summary import ModelReport, summarize
from agent.core.models.lifecycle import Lifecycle
from agent.core.schema import NUMBER, TEXT, Schema, array, fields, one_of, operation, or_null
from agent.features.routing.model import BALANCING_MODEL


class BalancingPart(Part):
    name = "balancing"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        context.models[BALANCING_MODEL.name] = Lifecycle(BALANCING_MODEL)

    def routes(self) -> Iterable[Route]:
        summary = "Model calls over the last ten seconds: token rates and times to first token"
        return (Route("GET", "/v1/inference", "viewer", self._model_traffic, operation(summary, {200: "Inference"})),)

    def components(self) -> dict[str, Schema]:
        rates = {f"{name}_per_s": NUMBER for name in ("requests", "errors", "input_tokens", "output_tokens", "cached_tokens")}
        times = {f"{name}_ms": or_null(NUMBER) for name in ("first_token_p50", "first_token_p99", "per_token_p50")}
        return {"Inference": array(fields(service=TEXT, model=TEXT, measured_at=one_of("client", "server"), **rates, **times))}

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
