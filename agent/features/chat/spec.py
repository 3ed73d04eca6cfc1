"""Registers the `chat` feature."""

from collections.abc import Iterator
from importlib.util import find_spec
from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, ServiceKey

if TYPE_CHECKING:
    from agent.framework.config import Settings
    from agent.roleplay.chat.config import EmbeddingsConfig
    from agent.roleplay.chat.pipeline.steps import Pipeline

PIPELINE: ServiceKey[Pipeline] = ServiceKey("turn_pipeline")
"""Published in `start`."""

SPEC = FeatureSpec(
    name="chat",
    enabled=lambda settings: settings.documents is not None or settings.chat != type(settings.chat)(),  # validation rejects `chat` alone
    requires=("api",),
    factory="agent.features.chat.feature:ChatFeature",
    validate="agent.features.chat.spec:validate",
    sections=("chat",),
    metrics="agent.features.chat.metrics:METRICS",
    commands={
        "characters": ("agent.cli.commands.characters", "define the characters that chat clients can select: set, get, delete"),
        "usage": ("agent.cli.commands.usage", "show the tokens that a user's turns have cost, by day or month"),
    },
    secrets=("chat.qdrant_api_key",),
)


def validate(settings: Settings) -> list[tuple[str, str]]:
    from agent.roleplay.chat import time_zones

    config = settings.chat
    problems = []
    if time_zones.find(config.time_zone) is None:
        problems.append(("chat.time_zone", f"found {config.time_zone!r}, expected {time_zones.EXPECTED}"))
    if settings.documents is None:
        problems.append(("chat", "needs `documents`, which stores the personas"))
    if not config.half_life:
        problems.append(("chat.half_life", "found 0, expected a positive duration"))
    if config.has_qdrant_server and not config.qdrant.startswith(("http://", "https://")):
        problems.append(("chat.qdrant", f"found {config.qdrant!r}, expected local or an http(s) URL"))
    elif config.has_qdrant_server and find_spec("qdrant_client") is None:
        problems.append(("chat.qdrant", "needs the Qdrant client: install Pilotfish with its `qdrant` extra"))
    if config.embeddings is not None:
        problems += _embedding_problems(settings, config.embeddings)
    return problems


def _embedding_problems(settings: Settings, config: EmbeddingsConfig) -> Iterator[tuple[str, str]]:
    from agent.framework.upstream_url import is_routed

    if not config.model:
        yield "chat.embeddings.model", "found nothing, expected the name of an embedding model"
    if not config.wait:
        yield "chat.embeddings.wait", "found 0, expected a positive duration"
    if settings.documents is None or settings.documents.role == "client":
        return  # only owners call the server
    if not settings.listen.egress:
        yield "chat.embeddings", "is set, but `listen.egress`, through which it calls the server, is not"
    if not is_routed(settings, config.upstream):
        expected = "an http:// URL with a service's host, such as http://embedder/v1"
        yield "chat.embeddings.upstream", f"found {config.upstream!r}, expected {expected}"
    if settings.documents.policy("personas").indexes:
        yield "chat.embeddings", "is set, but so is `documents.collections.personas.indexes`, whose upkeep would remove the vectors"
