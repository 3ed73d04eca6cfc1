"""Checks that configured prefetch models can be loaded."""

from pathlib import Path

from agent.core.modes.forest import ModelError
from agent.core.prefetch.model import parse
from agent.features.prefetch.spec import policies
from agent.framework.config import Settings


def validate(settings: Settings) -> list[tuple[str, str]]:
    """Return (config path, message) for each model that cannot be loaded."""
    found = []
    for name, policy in policies(settings).items():
        if policy.model:
            where = f"services.{name}.cache.prefetch.model"
            try:
                parse(Path(policy.model).read_bytes())
            except OSError as error:
                found.append((where, f"{policy.model}: {error.strerror or error}"))
            except ModelError as error:
                found.append((where, f"{policy.model}: no ranker (python -m agent.ml.prefetch --out FILE makes one): {error}"))
    return found
