"""OpenAPI description of the `/prefetch` routes."""

from typing import Any, Final

from agent.cache.prefetch.status import PrefetchModel, PrefetchSamples, PrefetchStatus
from agent.core.schema import operation, response_schemas

COMPONENTS: Final = response_schemas(PrefetchModel, PrefetchSamples, Prefetch=dict[str, PrefetchStatus])
PATHS: Final[dict[str, Any]] = {
    "/prefetch": {"get": operation("Prefetch statistics by service; `objects:` is the object cache", {200: "Prefetch"})},
    "/prefetch/samples": {
        "get": operation(
            "Prediction outcomes, as training rows for a ranker (python -m agent.ml.prefetch --rows)",
            {200: "PrefetchSamples", 400: "Error"},
            {"service": "a service with prefetching enabled"},
            required=("service",),
        )
    },
    "/prefetch/model": {
        "post": operation(
            "Install a ranker (used by python -m agent.ml.prefetch --watch); null reports that training brought no improvement",
            {200: "PrefetchModel", 400: "Error"},
            {"service": "a service with prefetching enabled"},
            required=("service",),
        )
    },
}
