"""LightGBM's model as flat arrays."""

from typing import Any

from agent.core.models.forest import Forest, problem_with


def flat(booster: Any) -> Forest:
    """Export trees that reproduce LightGBM's raw score, also for NaN inputs. Raises ValueError for a model that they cannot reproduce."""
    dump = booster.dump_model()
    if dump["num_tree_per_iteration"] != 1 or dump["average_output"]:
        raise ValueError("multiclass and random-forest models are not supported")
    missing_left: list[bool] = []
    roots: list[int] = []
    feature: list[int] = []
    threshold: list[float] = []
    left: list[int] = []
    right: list[int] = []
    values: list[float] = []

    def add(node: dict[str, Any]) -> int:
        if "leaf_coeff" in node:
            raise ValueError("linear trees are not supported")
        if "leaf_value" in node:
            values.append(float(node["leaf_value"]))
            return -len(values)
        if node["decision_type"] != "<=":
            raise ValueError(f"found decision type {node['decision_type']!r}, expected '<='")
        if node["missing_type"] == "Zero":
            raise ValueError("zero_as_missing is not supported: use NaN for missing values")
        # LightGBM reads NaN as zero for a feature that had no missing values in training.
        missing_left.append(bool(node["default_left"] if node["missing_type"] == "NaN" else node["threshold"] >= 0))
        at = len(feature)
        feature.append(int(node["split_feature"]))
        threshold.append(float(node["threshold"]))
        left.append(0)
        right.append(0)
        left[at] = add(node["left_child"])
        right[at] = add(node["right_child"])
        return at

    for tree in dump["tree_info"]:
        roots.append(add(tree["tree_structure"]))
    columns = (tuple(feature), tuple(threshold), tuple(left), tuple(right), tuple(values), tuple(missing_left))
    forest = Forest(int(dump["max_feature_idx"]) + 1, tuple(roots), *columns)
    problem = problem_with(forest)
    if problem:
        raise ValueError(problem)
    return forest
