"""Validates the `coordinator` section against the rest of the configuration."""

from agent.coordinator.validate import problems as coordinator_problems
from agent.core.security import on_loopback, security_problems
from agent.framework.addresses import parse_address
from agent.framework.config import Settings


def validate(settings: Settings) -> list[tuple[str, str]]:
    config = settings.coordinator
    assert config is not None
    found = []
    place = parse_address(config.listen, 0)
    if place is None:
        found.append(("listen", f"found {config.listen!r}, expected host:port, [v6]:port or unix:/path"))
    if config.advertise and (parse_address(config.advertise) is None or config.advertise.startswith("unix:")):
        found.append(("advertise", f"found {config.advertise!r}, expected host:port or [v6]:port"))
    local = place is not None and (config.listen.startswith("unix:") or on_loopback(place[0]))
    found.extend(coordinator_problems(config, settings.consensus is not None, local))
    place = parse_address(config.agents.bind, 0)
    if place is None or config.agents.bind.startswith("unix:"):
        found.append(("agents.bind", f"found {config.agents.bind!r}, expected host:port or [v6]:port"))
    else:
        problems = security_problems(config.agents.security, settings.cluster is not None or on_loopback(place[0]))
        found.extend((f"agents.security.{path}".rstrip("."), message) for path, message in problems)
    return [(f"coordinator.{path}", message) for path, message in found]
