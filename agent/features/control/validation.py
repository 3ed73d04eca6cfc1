"""Validates the `control` section against the rest of the configuration."""

from agent.control.config import control_problems
from agent.framework.addresses import parse_address
from agent.framework.config import Settings


def validate(settings: Settings) -> list[tuple[str, str]]:
    config = settings.control
    assert config is not None
    found = control_problems(config, settings.cluster is not None)
    for index, text in enumerate(config.coordinators):
        if parse_address(text) is None or text.startswith("unix:"):
            found.append((f"coordinators[{index}]", f"found {text!r}, expected host:port or [v6]:port"))
    return [(f"control.{path}".rstrip("."), message) for path, message in found]
