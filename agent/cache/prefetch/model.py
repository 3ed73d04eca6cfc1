"""Loads the JSON ranking model written by `agent.ml.prefetch`."""

from agent.cache.prefetch.samples import FEATURES
from agent.core.models.forest import Forest, parse_forest


def parse(data: bytes) -> Forest:
    """Raises ModelError."""
    return parse_forest(data, FEATURES)
