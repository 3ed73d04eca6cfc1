"""Registers the `consensus` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import AdminRoutes, FeatureSpec, PeerPort, ServiceKey

if TYPE_CHECKING:
    from collections.abc import Callable

    from agent.consensus.hierarchy.service import Hierarchy
    from agent.consensus.service import Consensus
    from agent.consensus.state.api import StateApi
    from agent.fleet.control.core.components import ConsensusReport
    from agent.framework.config import Settings

CONSENSUS: ServiceKey[Consensus] = ServiceKey("consensus")
STATE: ServiceKey[StateApi] = ServiceKey("state")
"""The local group and its replicated state, published in `start`."""
GROUP_REPORTS: ServiceKey[Callable[[], list[ConsensusReport]]] = ServiceKey("group reports")
"""Describes the groups in which this agent votes, for the console. Published in `start`."""
HIERARCHY: ServiceKey[Hierarchy] = ServiceKey("hierarchy")
GLOBAL_STATE: ServiceKey[StateApi] = ServiceKey("global state")
"""The cross-region group and its state, published in `start` if `consensus.hierarchy` is set."""

SPEC = FeatureSpec(
    name="consensus",
    enabled=lambda settings: settings.consensus is not None,
    requires=("api",),
    factory="agent.features.consensus.feature:ConsensusFeature",
    validate="agent.features.consensus.spec:validate",
    sections=("consensus",),
    complete="agent.core.pod_environment:ephemeral_warnings",
    env={
        "PILOTFISH_CONSENSUS_BIND": ("consensus", "bind"),
        "PILOTFISH_CONSENSUS_ADVERTISE": ("consensus", "advertise"),
        "PILOTFISH_CONSENSUS_DATA": ("consensus", "data"),
        "PILOTFISH_CONSENSUS_HIERARCHY_ADVERTISE": ("consensus.hierarchy", "advertise"),
    },
    admin=AdminRoutes("/consensus", "agent.features.consensus.admin:ConsensusApi"),
    ports=(PeerPort("consensus", 7948, "consensus.bind"), PeerPort("global", 7949, "consensus.hierarchy.bind")),
    metrics="agent.features.consensus.metrics:METRICS",
    commands={
        "consensus": ("agent.cli.commands.consensus", "manage the consensus group: status, members, add, remove, transfer, …"),
        "kv": ("agent.cli.commands.kv", "use the replicated key-value store: get, put, delete, list"),
        "wal": ("agent.cli.commands.wal", "verify or print a replica's write-ahead log"),
    },
)


def validate(settings: Settings) -> list[tuple[str, str]]:
    from pathlib import Path

    from agent.consensus.modes.core.adviser import parse as parse_adviser
    from agent.consensus.validate import problems as consensus_problems
    from agent.core.models.forest import ModelError
    from agent.proxy.addresses import parse_address

    config = settings.consensus
    assert config is not None
    found = consensus_problems(config, settings.cluster, settings.agent.id, settings.agent.region)
    if config.model:
        try:
            parse_adviser(Path(config.model).read_bytes())
        except OSError as error:
            found.append(("model", f"{config.model}: {error.strerror or error}"))
        except ModelError as error:
            found.append(("model", f"{config.model}: no model (a checkout's `python -m tests.simulators.tune` makes one): {error}"))
    binds = [("", config.bind, config.advertise)]
    if config.hierarchy is not None:
        binds.append(("hierarchy.", config.hierarchy.bind, config.hierarchy.advertise))
    for path, bind, advertise in binds:
        if parse_address(bind, 0) is None or bind.startswith("unix:"):
            found.append((f"{path}bind", f"found {bind!r}, expected host:port or [v6]:port"))
        if advertise and parse_address(advertise, 1) is None and parse_address(f"{advertise}:1") is None:
            found.append((f"{path}advertise", f"found {advertise!r}, expected host, host:port or [v6]:port"))
    return [(f"consensus.{path}".rstrip("."), message) for path, message in found]
