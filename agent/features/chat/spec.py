"""Registers the `chat` feature."""

from importlib.util import find_spec
from typing import TYPE_CHECKING

from agent.chat.config import ChatConfig
from agent.framework.spec import FeatureSpec

if TYPE_CHECKING:
    from agent.framework.config import Settings

SPEC = FeatureSpec(
    name="chat",
    enabled=lambda settings: settings.documents is not None or settings.chat != ChatConfig(),  # validation rejects `chat` alone
    requires=("api",),
    factory="agent.features.chat.feature:ChatFeature",
    validate="agent.features.chat.spec:validate",
    sections=("chat",),
    secrets=("chat.qdrant_api_key", "documents.personas.qdrant_api_key"),
)


def validate(settings: "Settings") -> list[tuple[str, str]]:
    config = settings.chat
    problems = []
    if settings.documents is None:
        problems.append(("chat", "needs `documents`, which stores the personas"))
    if not config.half_life:
        problems.append(("chat.half_life", "found 0, expected a positive duration"))
    if config.qdrant not in ("", "local") and not config.qdrant.startswith(("http://", "https://")):
        problems.append(("chat.qdrant", f"found {config.qdrant!r}, expected local or an http(s) URL"))
    elif config.qdrant and find_spec("qdrant_client") is None:
        problems.append(("chat.qdrant", "needs the Qdrant client: install Pilotfish with its `qdrant` extra"))
    return problems
