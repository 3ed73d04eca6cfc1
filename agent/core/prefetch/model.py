"""Loads the JSON ranking model written by `agent.ml.prefetch`."""

import msgspec

from agent.core.modes.forest import Forest, problem_with
from agent.core.prefetch.samples import FEATURES


class ModelError(Exception):
    """What is there is no ranker; the text says why."""


def parse(data: bytes) -> Forest:
    """Raises ModelError."""
    try:
        forest = msgspec.json.decode(data, type=Forest)
    except msgspec.DecodeError as error:
        raise ModelError(str(error)) from None
    problem = problem_with(forest)
    if not problem and forest.features != len(FEATURES):
        problem = f"{forest.features} features, expected {len(FEATURES)}: {', '.join(FEATURES)}"
    if problem:
        raise ModelError(problem)
    return forest
