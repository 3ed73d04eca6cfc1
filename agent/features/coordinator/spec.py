"""Registers the `coordinator` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, PeerPort, ServiceKey, StopPhase

if TYPE_CHECKING:
    from agent.coordinator.service import Coordinator

COORDINATOR: "ServiceKey[Coordinator]" = ServiceKey("coordinator")
"""The replica in this process, published in `start`."""

SPEC = FeatureSpec(
    name="coordinator",
    enabled=lambda settings: settings.coordinator is not None,
    factory="agent.features.coordinator.feature:CoordinatorFeature",
    stop_phase=StopPhase.LISTENERS,
    validate="agent.features.coordinator.validation:validate",
    sections=("coordinator",),
    reloadable=("coordinator.tokens",),
    env={
        "PILOTFISH_COORDINATOR_ADVERTISE": ("coordinator", "advertise"),
    },
    secrets=("coordinator.tokens.*.sha256", "coordinator.agents.security.keys.*"),
    ports=(PeerPort("agents", 7950, "coordinator.agents.bind", in_sidecars=False),),
    metrics="agent.features.coordinator.metrics:METRICS",
    commands={
        "coordinator": ("agent.cli.commands.coordinator", "run a coordinator replica"),
        "fleet": ("agent.cli.commands.fleet", "inspect the coordinator and its agents: status, agents, events, resign"),
        "scaling": ("agent.cli.commands.scaling", "manage autoscaling: show, plan, set, history"),
        "rollout": ("agent.cli.commands.rollout", "roll a new version out or back; restart agents in order"),
        "audit": ("agent.cli.commands.audit", "read the audit log: show, export, verify"),
    },
)
