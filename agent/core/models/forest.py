"""Evaluates boosted trees from flat arrays, as LightGBM does, so only training (`agent.ml`) needs LightGBM."""

import msgspec
from msgspec import Struct


class Forest(Struct, frozen=True, array_like=True, omit_defaults=True):
    """The nodes of all trees in flat arrays, with each tree starting at one of `roots`.

    Node i leads to `left[i]` if feature `feature[i]` is at most `threshold[i]`, else to `right[i]`. A negative index n is the leaf
    `values[~n]`. A missing feature is NaN.
    """

    features: int
    roots: tuple[int, ...]
    feature: tuple[int, ...]
    threshold: tuple[float, ...]
    left: tuple[int, ...]
    right: tuple[int, ...]
    values: tuple[float, ...]
    missing_left: tuple[bool, ...] = ()
    """Whether each node sends NaN to the left. If empty, NaN always goes right."""

    def predict(self, row: tuple[float, ...]) -> float:
        """Return the sum over all trees. Raises ValueError if the row has the wrong length."""
        if len(row) != self.features:
            raise ValueError(f"a row of {len(row)} features, expected {self.features}")
        total = 0.0
        feature, threshold, left, right = self.feature, self.threshold, self.left, self.right
        for node in self.roots:
            while node >= 0:
                value = row[feature[node]]
                goes_left = value <= threshold[node] or (value != value and len(self.missing_left) > 0 and self.missing_left[node])
                node = left[node] if goes_left else right[node]
            total += self.values[~node]
        return total


def problem_with(forest: Forest) -> str:
    """Validate an untrusted forest. An empty result means that prediction always terminates and stays within the arrays."""
    nodes, leaves = len(forest.feature), len(forest.values)
    if not len(forest.threshold) == len(forest.left) == len(forest.right) == nodes or len(forest.missing_left) not in (0, nodes):
        return "arrays of different lengths"
    if any(not 0 <= index < forest.features for index in forest.feature):
        return "a feature that is none"
    for node in range(nodes):
        for child in (forest.left[node], forest.right[node]):
            if not (node < child < nodes or -leaves <= child < 0):
                return "a child that does not come later, or a leaf outside"
    if any(not -leaves <= root < nodes for root in forest.roots):
        return "a root outside"
    return ""


class ModelError(Exception):
    """The data is not a valid tuning model."""


def parse_forest(data: bytes, features: tuple[str, ...]) -> Forest:
    """Raises ModelError."""
    try:
        forest = msgspec.json.decode(data, type=Forest)
    except msgspec.DecodeError as error:
        raise ModelError(str(error)) from None
    problem = problem_with(forest)
    if not problem and forest.features != len(features):
        problem = f"{forest.features} features, expected {len(features)}: {', '.join(features)}"
    if problem:
        raise ModelError(problem)
    return forest
