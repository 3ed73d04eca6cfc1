"""OpenAPI description of the `/prefetch` routes."""

from typing import Any, Final

from agent.core.schema import COUNT as COUNT
from agent.core.schema import NUMBER as NUMBER
from agent.core.schema import TEXT as TEXT
from agent.core.schema import Schema as Schema
from agent.core.schema import array as array
from agent.core.schema import fields as fields
from agent.core.schema import mapping as mapping
from agent.core.schema import operation as operation
from agent.core.schema import or_null as or_null

_COUNTERS: Final = (
    *("visits", "guesses", "unknown", "unworthy", "over_budget", "fetched", "fetched_bytes", "failed"),
    *("used", "late", "wasted", "wasted_bytes", "under_way", "contexts", "visitors", "judged", "dismissed"),
)
COMPONENTS: Final[dict[str, Schema]] = {
    "Prefetch": mapping(
        fields(
            saved_ms=NUMBER,
            precision=or_null(NUMBER),
            ranker=TEXT,
            trainings=fields(taken=COUNT, kept=COUNT),
            loss_chain=NUMBER,
            loss_ranker=NUMBER,
            **dict.fromkeys(_COUNTERS, COUNT),
        )
    ),
    "PrefetchModel": fields(service=TEXT, ranker=TEXT),
    "PrefetchSamples": fields(service=TEXT, features=array(TEXT), rows=array(array({}))),
}
PATHS: Final[dict[str, Any]] = {
    "/prefetch": {"get": operation("Prefetch statistics by service; `objects:` is the object cache", {200: "Prefetch"})},
    "/prefetch/samples": {
        "get": operation(
            "Prediction outcomes, as training rows for a ranker (python -m agent.ml.prefetch --rows)",
            {200: "PrefetchSamples", 400: "Error"},
            {"service": "whose"},
        )
    },
    "/prefetch/model": {
        "post": operation(
            "Install a ranker (used by python -m agent.ml.prefetch --watch); null reports that training brought no improvement",
            {200: "PrefetchModel", 400: "Error"},
            {"service": "whose"},
        )
    },
}
