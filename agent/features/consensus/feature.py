"""Runs the agent's consensus replica, the optional cross-region group, and their state APIs."""

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from agent.cluster.discovery import parse_place
from agent.consensus import health_text, member_state
from agent.consensus.gossip_directory import GossipDirectory
from agent.consensus.machine.registry import Registry
from agent.consensus.service import Consensus
from agent.consensus.state.api import StateApi
from agent.consensus.status import GroupHealthStatus
from agent.core.host_port import Place, host_and_port
from agent.features.api.spec import API
from agent.features.cluster.spec import CLUSTER
from agent.features.consensus.global_metrics import global_metrics
from agent.features.consensus.group_metrics import consensus_metrics, has_leader
from agent.features.consensus.spec import CONSENSUS, GLOBAL_STATE, GROUP_REPORTS, HIERARCHY, STATE
from agent.features.consensus.state_metrics import state_metrics
from agent.features.control.spec import CONTROL
from agent.fleet.control.core.components import CommandsReport, ConsensusReport
from agent.framework.context import AgentContext
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.runtime.tls.mutual import MutualTls, TlsFiles

if TYPE_CHECKING:
    from agent.cluster.node import ClusterNode
    from agent.consensus.config import ConsensusConfig
    from agent.runtime.api.server import ApiServer


class ConsensusFeature(Feature):
    _retirement: asyncio.Task[None] | None = None

    async def start(self) -> None:
        agent = self.agent
        assert agent.settings.consensus is not None
        node = agent.require(CLUSTER)
        self.consensus, self.state = await start_consensus(agent, agent.settings.consensus, node, agent.require(API))
        self.hierarchy = agent.get(HIERARCHY)
        agent.provide(CONSENSUS, self.consensus)
        agent.provide(STATE, self.state)
        agent.provide(GROUP_REPORTS, self._report)
        if (control := agent.get(CONTROL)) is not None:
            control.report("consensus", self._report)
            control.report("commands", self._commands_report)
        if node.config.wan is not None and (global_state := agent.get(GLOBAL_STATE)):
            from agent.consensus.state.retired_regions import RetiredRegions

            self._retirement = asyncio.create_task(RetiredRegions(global_state).announce(node))

    def _report(self) -> list[ConsensusReport]:
        """The groups that this agent replicates: its own, and the group of regions while it represents its region."""
        host, found = self.consensus.host(), []
        if host is not None and host.me in host.members.voters:
            local = self.consensus.status()
            report = _group_report(local, local["mode"], local["leader_name"], len(host.members.voters))
            found.append(_with_health(report, local["health"]))
        if self.hierarchy is not None and (replica := self.hierarchy.replica) is not None:
            regions = self.hierarchy.status()
            found.append(_group_report(regions, "hierarchical", regions["leader_region"], len(replica.members.voters)))
        return found

    def _commands_report(self) -> CommandsReport:
        status = self.consensus.status()
        latency = self.consensus.forwarder.latency_s
        bounds_ms = tuple(1000 * bound for bound in latency.bounds)
        return CommandsReport(has_leader=has_leader(status), bounds_ms=bounds_ms, latency=tuple(latency.buckets))

    async def abort(self) -> None:
        await self.stop()

    def not_ready(self) -> str:
        return self.consensus.lifecycle.refusal

    def collect(self, families: Families) -> None:
        state_metrics(families, self.state)
        consensus_metrics(families, self.consensus)
        if self.hierarchy is not None and not self.hierarchy.is_alone:
            global_metrics(families, self.hierarchy)

    async def hand_over(self) -> None:
        if self.hierarchy is not None:
            await self.hierarchy.hand_over()
        await self.consensus.hand_over()

    def handed_over(self) -> bool:
        """A recovery waits only for Raft, where a failed transfer can be repeated."""
        host = self.consensus.host()
        return host is None or not host.leads or len(host.members.voters) < 2 or self.consensus.status()["mode"] != "ordered"

    async def stop(self) -> None:
        if self._retirement is not None:
            self._retirement.cancel()
        if self.hierarchy is not None:
            await self.hierarchy.stop()
        await self.consensus.stop()


def _group_report(status: Mapping[str, Any], mode: str, leader: str, voters: int) -> ConsensusReport:
    return ConsensusReport(
        group=status["group"], id=status["group_id"], mode=mode, leader=leader, term=status["term"], commit=status["commit"], voters=voters
    )


def _with_health(report: ConsensusReport, health: GroupHealthStatus | None) -> ConsensusReport:
    if health is None:
        return report
    impairments = [text for _, text in health_text.lasting_impairments(health)]
    return replace(report, can_lose=health["can_lose"], problems=[*impairments, *map(health_text.nearly_full, health["nearly_full"])])


async def start_consensus(agent: AgentContext, config: ConsensusConfig, node: ClusterNode, server: ApiServer) -> tuple[Consensus, StateApi]:
    """Start the replica and its application-facing state API. Raises OSError if it cannot listen."""
    cluster = node.config
    tls = None
    if cluster.tls is not None:
        files = TlsFiles(cluster.tls.certificate, cluster.tls.key, cluster.tls.authorities)
        tls = node.tls or MutualTls(files, cluster.tls.trust_domain, cluster.tls.paths)
    place, own_place = places(node, config.bind, config.advertise)
    directory = GossipDirectory(node)
    hierarchy_config = config.hierarchy
    own = replace(config, group=config.group_in(node.region))
    registry: Registry | None = None
    if config.role != "client":
        from agent.consensus.hierarchy.core.part import regional_registry

        _refuse_renaming(config, node.region)
        registry = regional_registry()

    def keys() -> tuple[bytes, ...]:
        return node.keys.ring.keys if node.keys.ring is not None else ()

    consensus = Consensus(
        own,
        cluster.name,
        agent.agent_id,
        directory,
        agent.log,
        own_place,
        keys,
        tls,
        registry,
        emit_event=lambda kind, text: node.events.emit(kind, node.name, text),
    )
    if config.model:
        from agent.consensus.modes.core.adviser import Adviser, parse

        consensus.modes.selector.adviser = Adviser(parse(Path(config.model).read_bytes()), round(config.timing.election * 1000))
    try:
        await consensus.start(place)
    except OSError as error:
        raise OSError(f"consensus.bind: {error}") from None
    state_api = StateApi(consensus, server, agent.agent_id)
    if hierarchy_config is not None:
        from agent.consensus.hierarchy.service import Hierarchy

        place, own_place = places(node, hierarchy_config.bind, hierarchy_config.advertise)
        hierarchy = Hierarchy(consensus, hierarchy_config, config.group, cluster.name, node.region, directory, own_place, keys, tls)
        try:
            await hierarchy.start(place)
        except OSError as error:
            await consensus.stop()
            raise OSError(f"consensus.hierarchy.bind: {error}") from None
        agent.provide(HIERARCHY, hierarchy)
        agent.provide(GLOBAL_STATE, StateApi(hierarchy, server, agent.agent_id, "global"))
    return consensus, state_api


def _refuse_renaming(config: ConsensusConfig, region: str) -> None:
    """Raises OSError if `hierarchy` would start an empty group beside the one that holds this agent's state."""
    if config.hierarchy is None or not config.data or Path(config.data, config.group_in(region)).exists():
        return
    adopts = config.hierarchy.adopt_groups
    other = Path(config.data, f"{config.group}-{region}" if adopts else config.group)
    if (other / member_state.WAL).is_dir():
        former_value = "false" if adopts else "true"
        remedy = f"set it to {former_value} to keep that state, or move the folder away to start empty"
        raise OSError(f"consensus.hierarchy.adopt_groups: {other} holds this agent's group under another name; {remedy}")


def places(node: ClusterNode, bind: str, advertise: str) -> tuple[Place, Callable[[int], Place]]:
    """Return the bind address, and a function from the bound port to the advertised address."""
    host, port = host_and_port(bind)
    place = parse_place(bind, 0) if port else (host, 0)
    return place, lambda bound_port: node.advertised_place(advertise, (host, bound_port))
