"""Validates the `consensus` section against the rest of the configuration."""

from pathlib import Path

from agent.cluster.consensus.validate import problems as consensus_problems
from agent.core.modes.adviser import parse as parse_adviser
from agent.core.modes.forest import ModelError
from agent.framework.addresses import parse_address
from agent.framework.config import Settings


def validate(settings: Settings) -> list[tuple[str, str]]:
    config = settings.consensus
    assert config is not None
    found = consensus_problems(config, settings.cluster, settings.agent.id, settings.agent.region)
    if config.model:
        try:
            parse_adviser(Path(config.model).read_bytes())
        except OSError as error:
            found.append(("model", f"{config.model}: {error.strerror or error}"))
        except ModelError as error:
            found.append(("model", f"{config.model}: no model (python -m agent.ml.tune --out FILE makes one): {error}"))
    binds = [("", config.bind, config.advertise)]
    if config.hierarchy is not None:
        binds.append(("hierarchy.", config.hierarchy.bind, config.hierarchy.advertise))
    for path, bind, advertise in binds:
        if parse_address(bind, 0) is None or bind.startswith("unix:"):
            found.append((f"{path}bind", f"found {bind!r}, expected host:port or [v6]:port"))
        if advertise and parse_address(advertise, 1) is None and parse_address(f"{advertise}:1") is None:
            found.append((f"{path}advertise", f"found {advertise!r}, expected host, host:port or [v6]:port"))
    return [(f"consensus.{path}".rstrip("."), message) for path, message in found]
