"""The Helm chart, the fleet demo and the console."""

import os
import re

import pytest
import yaml

from agent.app.settings import read
from tests.across.integration.cli.test_up import Run, ask, runs  # noqa: F401
from tests.harness.command import pilotfish
from tests.harness.kubernetes.chart import helm, rendered
from tests.harness.postgres.server import server_programs
from tests.harness.process.browser import Browser, chromium
from tests.harness.wait import wait_until


def test_chart_gives_the_password_to_coordinators_only(tmp_path):
    section = {"shards": {"a": "postgresql://app@db-a/app"}, "tables": {"messages": {"key": "user_id"}}}
    objects = rendered({"coordinator": {"enabled": True}, "database": {"config": section, "passwordSecret": "shard-admin"}})
    files = {name: text for item in objects if item["kind"] == "ConfigMap" for name, text in item["data"].items()}
    assert yaml.safe_load(files["agent.yaml"])["database"] == section
    assert yaml.safe_load(files["coordinator.yaml"])["database"] == section | {"password_file": "/etc/pilotfish/shard-password/password"}
    (tmp_path / "agent.yaml").write_text(files["alone.yaml"])
    assert read(tmp_path / "agent.yaml", {}).settings.database.tables["messages"].key == "user_id"
    assert [item["kind"] for item in objects if "shard-admin" in str(item)] == ["StatefulSet"]
    for exposed in ({"password": "secret"}, {"shards": {"a": "postgresql://app:secret@db-a/app"}}):
        with pytest.raises(helm().HelmError):
            rendered({"database": {"config": section | exposed}})


@pytest.mark.slow
def test_fleet_demo_shows_its_shards_and_moves(runs):  # noqa: F811
    if chromium() is None:
        pytest.skip("Chromium is not installed")
    runs.append(Run("--agents", "1", PATH=f"{server_programs()}:{os.environ['PATH']}"))
    screen = runs[0].terminal.until(".*Ctrl-C stops everything", "the screen").group()
    egress, config, console = (
        re.search(pattern, screen)[1] for pattern in (r"//(\S+)/visits", r"status --config (\S+)", r"console +(\S+)")
    )
    before = wait_until(lambda: ask(egress, "/visits/ada")["visits"], "a visit to be counted")
    route = pilotfish("database", "explain", "SELECT * FROM visits WHERE name = 'ada'", "--config", config).stdout
    moved = pilotfish("database", "move", route.split()[-1], "--to", "shop_b" if "shop_a" in route else "shop_a", "--config", config)
    assert moved.returncode == 0, moved.stderr
    assert wait_until(lambda: ask(egress, "/visits/ada")["visits"], "another visit") > before
    with Browser() as browser:
        browser.open(console)
        browser.shows("#database", "shop_a", "shop_b", "1 buckets moved")
