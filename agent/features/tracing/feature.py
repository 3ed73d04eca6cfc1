"""Connects the proxy's tracer to an OTLP exporter, and replaces both on reload."""

import os
from time import perf_counter, time

from agent import __version__
from agent.features.tracing.metrics import tracing_metrics
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.proxy.otlp.exporter import Exporter
from agent.proxy.otlp.wire import attribute
from agent.proxy.telemetry.spans import SCHEMA, SpanMaker
from agent.proxy.telemetry.tracer import Tracer


class TracingFeature(Feature):
    exporter: Exporter | None = None

    def reconfigure(self, settings: Settings) -> None:
        """Apply the tracing settings. Spans that are already queued still go to the previous collector."""
        agent, config = self.agent, settings.tracing
        old = self.exporter
        if old is not None and old.config == config:
            return
        if old is not None:
            self.exporter = None
            agent.path.tracer = None
            agent.tasks.append(agent.loop.create_task(old.stop()))
        if config is None:
            return
        identity = settings.agent
        about = {
            "service.name": config.service or identity.workload or agent.agent_id,
            "service.instance.id": agent.agent_id,
            "telemetry.sdk.name": "pilotfish",
            "telemetry.sdk.language": "python",
            "telemetry.sdk.version": __version__,
            "k8s.namespace.name": os.environ.get("POD_NAMESPACE", ""),
            "k8s.pod.name": os.environ.get("POD_NAME", ""),
            "cloud.region": identity.region,
            "cloud.availability_zone": identity.zone,
            **config.attributes,
        }
        resource = [attribute(name, value) for name, value in about.items() if value]
        exporter = Exporter(config, resource, ("pilotfish", __version__, SCHEMA), agent.log)
        exporter.encode = SpanMaker(lambda: time() - perf_counter(), config.query).spans
        exporter.start()
        self.exporter = exporter
        agent.path.tracer = Tracer(config.sample, config.errors, exporter.offer)

    def collect(self, families: Families) -> None:
        if self.exporter is not None:
            tracing_metrics(families, self.exporter)

    async def stop(self) -> None:
        if self.exporter is not None:
            await self.exporter.stop()
