"""The model-traffic state of one service. It is created on first use and survives reloads."""

import json
from fnmatch import fnmatchcase
from typing import Final

from agent.proxy.inference.core.placement import Placer
from agent.proxy.inference.core.reasoning_rates import ReasoningRates
from agent.proxy.inference.core.stats import ServiceStats
from agent.proxy.inference.core.stream_usage import UsageSupport
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import ModelApi

EXPECTED_OUTPUT_MIN: Final = 1024
PEAK_DECAY: Final = 0.95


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
