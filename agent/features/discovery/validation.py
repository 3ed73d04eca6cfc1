"""Validates the `discovery` section."""

from agent.framework.addresses import parse_address
from agent.framework.config import Settings


def validate(settings: Settings) -> list[tuple[str, str]]:
    config = settings.discovery
    found = []
    scheme, _, address = config.server.partition("://")
    if scheme not in ("http", "https") or parse_address(address) is None or address.startswith("unix:"):
        found.append(("discovery.server", f"found {config.server[:60]!r}, expected http://host:port or https://host:port"))
    if not config.idle_timeout:
        found.append(("discovery.idle_timeout", "found 0, expected a duration above 0"))
    return found
