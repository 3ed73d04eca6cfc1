"""The chart as Helm itself renders and judges it, without a cluster."""

import copy
import functools
import json
from pathlib import Path
from typing import Any

import pytest
import yaml

CHART = Path(__file__).resolve().parents[3] / "charts" / "pilotfish"


def helm() -> Any:
    """Helm's library; skips where there is no build of it for this machine."""
    return pytest.importorskip("helm_python", reason="helm-python-sdk has no build for this machine", exc_type=ImportError)


def rendered(
    values: dict[str, Any] | None = None, name: str = "pilotfish", namespace: str = "pilotfish", folder: Path = CHART
) -> list[dict[str, Any]]:
    """Every object that an installation makes. Raises HelmError where the values are refused."""
    with helm().Chart.load(str(folder)) as chart:
        chart.validate_schema(values or {})
        texts = chart.render(values or {}, name=name, namespace=namespace, is_install=True)
    found = []
    for path, text in sorted(texts.items()):
        if path.endswith(".yaml"):
            found += [document for document in yaml.load_all(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader)) if document]
    return found


def rendered_once(values: dict[str, Any]) -> list[dict[str, Any]]:
    """Like `rendered`, for values that several tests inspect. Generated secrets stay the same between calls."""
    return copy.deepcopy(_rendered_from_json(json.dumps(values)))


@functools.cache
def _rendered_from_json(values: str) -> list[dict[str, Any]]:
    return rendered(json.loads(values))
