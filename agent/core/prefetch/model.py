"""Loads the JSON ranking model written by `agent.ml.prefetch`."""

from agent.core.models.forest import Forest, parse_forest
from agent.core.prefetch.samples import FEATURES


def parse(data: bytes) -> Forest:
    """Raises ModelError."""
    return parse_forest(data, FEATURES)
