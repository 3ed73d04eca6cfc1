"""Registers the `coordinator` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, PeerPort, ServiceKey, StopPhase

if TYPE_CHECKING:
    from agent.fleet.coordinator.service import Coordinator
    from agent.framework.config import Settings

COORDINATOR: ServiceKey[Coordinator] = ServiceKey("coordinator")
"""The replica in this process, published in `start`."""

SPEC = FeatureSpec(
    name="coordinator",
    enabled=lambda settings: settings.coordinator is not None,
    factory="agent.features.coordinator.feature:CoordinatorFeature",
    stop_phase=StopPhase.LISTENERS,
    validate="agent.features.coordinator.spec:validate",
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
        "audit": ("agent.cli.commands.audit", "read the audit log: show, export, verify, user"),
    },
)


def validate(settings: Settings) -> list[tuple[str, str]]:
    from agent.core.security import on_loopback, security_problems
    from agent.fleet.coordinator.validate import prefix_problems
    from agent.fleet.coordinator.validate import problems as coordinator_problems
    from agent.proxy.addresses import parse_address

    config = settings.coordinator
    assert config is not None
    found = prefix_problems(config.store, settings.api.reserved_prefixes)
    place = parse_address(config.listen, 0)
    if place is None:
        found.append(("listen", f"found {config.listen!r}, expected host:port, [v6]:port or unix:/path"))
    if config.advertise and (parse_address(config.advertise) is None or config.advertise.startswith("unix:")):
        found.append(("advertise", f"found {config.advertise!r}, expected host:port or [v6]:port"))
    local = place is not None and (config.listen.startswith("unix:") or on_loopback(place[0]))
    if config.identity_listen:
        place = parse_address(config.identity_listen, 0)
        if place is None or config.identity_listen.startswith("unix:"):
            found.append(("identity_listen", f"found {config.identity_listen!r}, expected host:port or [v6]:port"))
        elif not on_loopback(place[0]):
            local = False
        if settings.identity is None:
            found.append(("identity_listen", "is set, but needs the `identity` section for its certificate"))
    found.extend(coordinator_problems(config, settings.consensus is not None, local))
    place = parse_address(config.agents.bind, 0)
    if place is None or config.agents.bind.startswith("unix:"):
        found.append(("agents.bind", f"found {config.agents.bind!r}, expected host:port or [v6]:port"))
    else:
        problems = security_problems(config.agents.security, may_be_plain=settings.cluster is not None or on_loopback(place[0]))
        found.extend((f"agents.security.{path}".rstrip("."), message) for path, message in problems)
    return [(f"coordinator.{path}", message) for path, message in found]
