"""The chart's `access` value."""

import pytest
import yaml

from tests.harness.access import token
from tests.harness.kubernetes.chart import CHART, rendered


def test_access_reaches_sidecars_and_coordinators():
    access = {"tokens": [token("game")], "grants": {"game": [{"resource": "state", "prefix": "game/"}]}}
    objects = rendered({"access": access, "coordinator": {"enabled": True, "tokens": [token("ops", "admin")]}})
    files = {name: text for one in objects if one["kind"] == "ConfigMap" for name, text in one["data"].items()}
    for name in ("agent.yaml", "alone.yaml", "coordinator.yaml"):
        assert yaml.safe_load(files[name])["access"] == access


def production_files(**access):
    values = yaml.safe_load((CHART / "examples/production.yaml").read_text())
    del values["access"]["members"]
    values["access"] |= access
    values["fleet"]["namespaces"] = ["shop"]
    maps = [one["data"] for one in rendered(values) if one["kind"] == "ConfigMap"]
    return {name: yaml.safe_load(text) for files in maps for name, text in files.items() if name.endswith(".yaml")}


@pytest.mark.parametrize("members", [{}, {"mode": "strict"}])
def test_strict_members_keep_the_secrets_to_data_pods_and_named_namespaces(members):
    files = production_files(members=members)
    injector = files["injector.yaml"]["injector"]
    assert injector["secret_namespaces"] == ["pilotfish", "shop", "games"]
    assert [name for name, content in files.items() if "ROOM_SECRET" in str(content)] == ["data.yaml"]
    for name in ("agent.yaml", "data.yaml"):
        assert files[name]["access"]["members"]["data_agents"] == ["/ns/pilotfish/sa/pilotfish-data"]


@pytest.mark.parametrize("access", [{}, {"members": {"mode": "permissive"}}])
def test_running_sidecars_keep_their_secret_until_members_are_strict(access):
    files = production_files(**access)
    injector = files["injector.yaml"]["injector"]
    assert "ROOM_SECRET" in injector["secret_files"] and injector["secret_namespaces"] == ["pilotfish", "shop", "games"]
    assert ("rooms" in files["agent.yaml"]) == (not access)


def test_only_data_pods_keep_a_trail_without_a_destination():
    files = production_files(audit={"requests": "all"})
    assert [name for name, content in files.items() if "audit" in content.get("access", {})] == ["data.yaml"]
    assert files["data.yaml"]["access"]["audit"] == {"requests": "all", "directory": "/var/lib/pilotfish/audit"}


@pytest.mark.parametrize("mode", ["permissive", "strict"])
def test_a_sidecar_without_the_room_secret_relays_its_browser_address(mode):
    sidecar = production_files(members={"mode": mode})["agent.yaml"]
    assert sidecar["listen"]["tcp"] == {"pilotfish-browsers": "127.0.0.1:15031"}
    assert sidecar["services"]["pilotfish-browsers"]["endpoints"] == ["pilotfish-rooms.pilotfish.svc:80"]
    assert "listen" not in production_files()["agent.yaml"]
