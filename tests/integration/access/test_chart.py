"""The chart's `access` value."""

import yaml

from tests.harness.access import token
from tests.harness.kubernetes.chart import rendered


def test_access_reaches_sidecars_and_coordinators():
    access = {"tokens": [token("game")], "grants": {"game": [{"resource": "state", "prefix": "game/"}]}}
    objects = rendered({"access": access, "coordinator": {"enabled": True, "tokens": [token("ops", "admin")]}})
    files = {name: text for one in objects if one["kind"] == "ConfigMap" for name, text in one["data"].items()}
    for name in ("agent.yaml", "alone.yaml", "coordinator.yaml"):
        assert yaml.safe_load(files[name])["access"] == access
