"""Policies written as NAME=VALUE entries, on the command line and in annotations."""

import re
from typing import Any, Final

import yaml

_BEFORE_ENTRY: Final = re.compile(r"[,\s]+(?=[A-Za-z_][\w.-]*\s*=)")


def entries(text: str) -> list[str]:
    """Split at the commas, spaces and line breaks that precede a NAME=, so that a value may contain them."""
    return [entry for entry in _BEFORE_ENTRY.split(text.strip(", \t\r\n")) if entry]


def assign(policy: dict[str, Any], assignment: str) -> None:
    """Apply one entry, whose value is YAML. `metrics.cpu=0.7` sets a metric target, and an empty value removes. Raises ValueError."""
    path, equals, text = (part.strip() for part in assignment.partition("="))
    if not equals or not path:
        raise ValueError(f"found {assignment[:80]!r}, expected NAME=VALUE")
    try:
        value = yaml.safe_load(text)
    except yaml.YAMLError, RecursionError:
        raise ValueError(f"{path}: found {text[:60]!r}, expected a YAML value") from None
    if path.startswith("metrics."):
        metric, targets = path.removeprefix("metrics."), policy.get("metrics", [])
        if not isinstance(targets, list):
            raise ValueError(f"{path}: metrics is not a list")
        others = [one for one in targets if not isinstance(one, dict) or one.get("metric") != metric]
        before: dict[str, Any] = next((one for one in targets if one not in others), {})
        policy["metrics"] = others if value is None else [*others, {**before, "metric": metric, "value": value}]
        return
    *parents, name = path.split(".")
    for parent in parents:
        if policy.get(parent) is None:
            policy[parent] = {}
        policy = policy[parent]
        if not isinstance(policy, dict):
            raise ValueError(f"{path}: {parent} is not a mapping")
    if value is None:
        policy.pop(name, None)
    else:
        policy[name] = value
