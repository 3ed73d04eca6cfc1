"""The model-traffic state of one service, and the services that its `models` name.

The state is created on first use and survives reloads.
"""

import json
from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Final

from cachetools import LRUCache

from agent.proxy.inference.core.placement import Placer
from agent.proxy.inference.core.stats import ServiceStats
from agent.proxy.inference.core.stream_usage import UsageSupport
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import ModelApi

EXPECTED_OUTPUT_MIN: Final = 1024
PEAK_DECAY: Final = 0.95
MODELS_MAX: Final = 256
HIDDEN_TOKENS_MIN: Final = 64
ESTIMATE_ERROR: Final = 2
"""The factor by which an estimate from text may be too low."""
RATE_DECAY: Final = 0.9


def only_routes(cluster: Cluster) -> bool:
    config = cluster.service.model_api
    return config is not None and len(config.models) > 0 and not cluster.service.endpoints and not cluster.endpoints


def services_behind(router: Cluster, clusters: Mapping[str, Cluster]) -> list[Cluster]:
    """Every other service that a call to `router` can reach through `models` and `fallback`, nearest first.

    Any of them may hold a stored response. A request for one names no model, so `models` cannot route it.
    """
    reached = [router]
    for cluster in reached:  # grows meanwhile
        config = cluster.service.model_api
        names = [*config.models.values(), config.fallback] if config is not None else []
        for name in names:
            following = clusters.get(name)
            if following is not None and following not in reached:
                reached.append(following)
    return [cluster for cluster in reached[1:] if not only_routes(cluster)]


class ReasoningRates:
    """Measures how fast the models that hide their reasoning generate tokens. A stream that ends early reports no usage."""

    def __init__(self) -> None:
        self._totals: LRUCache[str, tuple[float, float]] = LRUCache(MODELS_MAX)
        """The decayed tokens and seconds of each model's calls."""

    def record(self, model: str, reported: int, visible: int, duration_s: float) -> None:
        """Learn from a complete call, if it reported more output tokens than its text explains."""
        if reported >= ESTIMATE_ERROR * visible + HIDDEN_TOKENS_MIN and duration_s > 0.0:
            tokens, seconds = self._totals.get(model, (0.0, 0.0))
            self._totals[model] = (RATE_DECAY * tokens + reported, RATE_DECAY * seconds + duration_s)

    def tokens_in(self, model: str, duration_s: float) -> int:
        """Return the output of a call of this duration, or 0 if the model has hidden none so far."""
        tokens, seconds = self._totals.get(model, (0.0, 1.0))
        return round(duration_s * tokens / seconds)


class ModelService:
    def __init__(self) -> None:
        self.placer = Placer()
        self.stats = ServiceStats()
        self.usage_support = UsageSupport()
        self.reasoning_rates = ReasoningRates()
        self.used_at = float("-inf")
        self.unread_logged_at = float("-inf")
        self.expected_output = EXPECTED_OUTPUT_MIN
        """A high estimate of the output tokens of a call that states no maximum: the recent peak."""
        self.waiting_readers: dict[object, int] = {}
        """Uploads that found the buffer budget full, oldest first, with the bytes that each holds."""

    def record_output(self, tokens: int) -> None:
        self.expected_output = max(tokens, int(PEAK_DECAY * self.expected_output), EXPECTED_OUTPUT_MIN)


def model_service(cluster: Cluster) -> ModelService:
    service = cluster.model_service
    if not isinstance(service, ModelService):
        service = cluster.model_service = ModelService()
    return service


def model_list(config: ModelApi) -> bytes:
    """The response to `GET /v1/models`: the names in `models`, without the patterns."""
    names = [name for name in config.models if not set(name) & set("*?[")]
    data = [{"id": name, "object": "model", "created": 0, "owned_by": config.models[name]} for name in names]
    return json.dumps({"object": "list", "data": data}).encode()


def service_for(config: ModelApi, model: str) -> str:
    """The service that `models` assigns, or an empty string. An exact name comes first, then patterns in order."""
    if model in config.models:
        return config.models[model]
    return next((service for pattern, service in config.models.items() if fnmatchcase(model[:256], pattern)), "")
