"""Builds and runs a coordinator replica, and generates its API reference."""

from collections.abc import Callable, Iterable
from time import monotonic, time
from typing import TYPE_CHECKING, Any

from agent.cluster.identity import advertised
from agent.consensus.gossip_directory import GossipDirectory
from agent.core.host_port import host_and_port, join_address
from agent.features.access.spec import SYSTEM_TOKEN
from agent.features.api.spec import API
from agent.features.cluster.spec import CLUSTER
from agent.features.consensus.spec import GROUP_REPORTS
from agent.features.coordinator.metrics import coordinator_metrics
from agent.features.coordinator.spec import COORDINATOR
from agent.fleet.control.core.lease import Timings
from agent.fleet.coordinator.agents import AgentsPart
from agent.fleet.coordinator.audit import Audit
from agent.fleet.coordinator.config import CoordinatorConfig
from agent.fleet.coordinator.console.server import ConsolePart
from agent.fleet.coordinator.etcd_compaction import EtcdCompactionPart
from agent.fleet.coordinator.fleet import Fleet
from agent.fleet.coordinator.models import ModelsPart
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.rollouts.api import rollouts_part
from agent.fleet.coordinator.scaling.api import scaling_part
from agent.fleet.coordinator.service import Coordinator
from agent.fleet.coordinator.shards.api import shards_part
from agent.fleet.coordinator.store.factory import make_store
from agent.fleet.coordinator.stream import AgentStream
from agent.fleet.coordinator.tls import WorkloadApiTls
from agent.framework.build import describe
from agent.framework.config import Settings
from agent.framework.context import AgentContext
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.framework.spec import FeatureSpec, resolve
from agent.framework.stream_security import secured
from agent.proxy.telemetry.counters import LATENCY_BOUNDS_S
from agent.runtime.log import Logger

if TYPE_CHECKING:
    from agent.fleet.coordinator.config import CoordinatorAgents


class CoordinatorFeature(Feature):
    def reconfigure(self, settings: Settings) -> None:
        assert settings.coordinator is not None
        if (coordinator := self.agent.get(COORDINATOR)) is not None:
            coordinator.reconfigure(settings.coordinator)

    async def start(self) -> None:
        agent = self.agent
        assert agent.settings.coordinator is not None
        self.coordinator = agent.provide(COORDINATOR, await start_coordinator(agent, agent.settings.coordinator))
        agent.management_addresses.append(self.coordinator.api.address)
        if address := agent.settings.coordinator.identity_listen:
            await self._listen_with_identity(address)

    async def _listen_with_identity(self, address: str) -> None:
        agent = self.agent
        tls = WorkloadApiTls(lambda: agent.path.connector.workload)
        try:
            bound = await self.coordinator.api.listen(address, tls.listener)
        except OSError as error:
            await self.coordinator.stop()
            raise OSError(f"coordinator.identity_listen: {error}") from None
        agent.addresses["coordinator_identity"] = [bound]
        agent.management_addresses.append(bound)

    def collect(self, families: Families) -> None:
        coordinator_metrics(families, self.coordinator)

    async def stop(self) -> None:
        await self.coordinator.stop()


async def start_coordinator(agent: AgentContext, config: CoordinatorConfig) -> Coordinator:
    """Start a replica. Raises OSError if it cannot listen or read a required file."""
    api = agent.get(API)
    store = make_store(config.store, api.address if api is not None else "", agent.get(SYSTEM_TOKEN) or "")
    fleet = Fleet(timings=Timings(config.agents.heartbeat), name=agent.agent_id)
    context = Context(
        fleet=fleet,
        store=store,
        audit=Audit(store, agent.agent_id, time),
        log=agent.log,
        config=config,
        identity=agent.agent_id,
        now=monotonic,
        wall=time,
        own_groups=agent.get(GROUP_REPORTS) or list,
    )
    context.pods.connect(config.scaling.kubernetes, agent.log)
    stream = await start_stream(agent, config.agents, fleet)
    coordinator = Coordinator(context, parts(config, agent.specs), describe(), stream)
    try:
        await coordinator.start()
    except OSError as error:
        await stream.stop()
        raise OSError(f"coordinator.listen: {error}") from None
    agent.addresses["coordinator"] = [coordinator.api.address]
    return coordinator


async def start_stream(agent: AgentContext, config: CoordinatorAgents, fleet: Fleet) -> AgentStream:
    """Start the listener for agents and advertise it to the cluster. Raises OSError."""
    node = agent.get(CLUSTER)
    keys, tls = secured(config.security, node)
    stream = AgentStream(fleet, agent.agent_id, agent.log, keys, tls)
    host, port = host_and_port(config.bind)
    try:
        await stream.start((host, port))
        address = advertised(config.advertise, stream.transport.place)
    except OSError as error:
        await stream.stop()
        raise OSError(f"coordinator.agents: {error}") from None
    stream.address = join_address(*address)
    if node is not None:
        directory = GossipDirectory(node)
        stream.announce = lambda leads: directory.advertise_coordinator(address, leads)
    agent.addresses["agents"] = [stream.address]
    return stream


def parts(config: CoordinatorConfig, specs: Iterable[FeatureSpec]) -> list[Callable[[Context], Part]]:
    """Return the factories of the built-in parts, and of those that other features register."""
    return [
        AgentsPart,
        shards_part,
        scaling_part,
        ModelsPart,
        *([EtcdCompactionPart] if config.store.kind == "etcd" else []),
        lambda context: rollouts_part(context, LATENCY_BOUNDS_S),
        lambda context: ConsolePart(context, LATENCY_BOUNDS_S),
        *(resolve(reference) for spec in specs for reference in spec.coordinator_parts),
    ]


def document(specs: Iterable[FeatureSpec]) -> dict[str, Any]:
    """The OpenAPI document of a coordinator with all its parts."""
    config = CoordinatorConfig()
    store = make_store(config.store, "")
    context = Context(Fleet(1), store, Audit(store, "", time), Logger("error"), config, "", monotonic, time)
    return Coordinator(context, parts(config, specs), "").document


def endpoints(specs: Iterable[FeatureSpec]) -> str:
    """Generate docs/reference/coordinator-api.md from the coordinator's routes."""
    lines = [
        "# The coordinator's API",
        "",
        "Every endpoint at `coordinator.listen` and its minimum role ([roles](../operations/coordinator.md#roles)). Generated by",
        "`pilotfish config endpoints`. `GET /v1/openapi.json` is the whole description for machines.",
        "",
        "| method | path | role | |",
        "|---|---|---|---|",
    ]
    for path, methods in document(specs)["paths"].items():
        lines += [f"| `{method.upper()}` | `{path}` | {spec['x-role']} | {spec['summary']} |" for method, spec in methods.items()]
    return "\n".join(lines) + "\n"
