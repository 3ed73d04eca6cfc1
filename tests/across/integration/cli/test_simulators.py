"""``python -m tests.simulators``, end to end."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.harness.command import run_module


def simulate(*words: str) -> subprocess.CompletedProcess[str]:
    return run_module("tests.simulators", *words)


def test_a_table_and_json_of_the_same_run() -> None:
    words = ("swim", "--nodes", "10", "--minutes", "1", "--seed", "5", "--scenario", "crash")
    table = simulate(*words)
    assert table.returncode == 0, table.stderr
    assert "first confirmed dead" in table.stdout and "bytes / member / s" in table.stdout
    assert "per member and simulated second" in table.stdout
    report = json.loads(simulate(*words, "--json").stdout)
    assert report["crashes"] == report["detected"] >= 1
    assert report["plan"]["seed"] == 5
    assert report["trace"] in table.stdout


def test_raft_reports_as_json():
    done = simulate("raft", "--seed", "3", "--seeds", "2", "--json")
    assert done.returncode == 0, done.stderr
    assert [(one["report"]["plan"]["seed"], one["failure"]) for one in json.loads(done.stdout)] == [(3, ""), (4, "")]


def test_a_preset_can_be_changed_field_by_field() -> None:
    words = ("swim", "--nodes", "6", "--minutes", "0.2", "--scenario", "steady", "--json")
    default = json.loads(simulate(*words).stdout)
    faster = json.loads(simulate(*words, "--set", "probe_interval_s=0.15", "--set", "probe_timeout_s=0.1").stdout)
    assert faster["packets_s"] > 1.8 * default["packets_s"]
    refused = simulate(*words, "--set", "probe_intervals=1")
    assert refused.returncode == 2 and "'probe_intervals'" in refused.stderr
    refused = simulate(*words, "--set", "probe_timeout_s=5")
    assert refused.returncode == 2 and "probe_timeout_s: found 5.0" in refused.stderr


def test_settings_are_compared_in_one_run() -> None:
    done = simulate("swim", "--nodes", "6", "--minutes", "0.2", "--compare", "--json", "--scenario", "loss")
    assert [run["plan"]["setting"] for run in json.loads(done.stdout)] == ["ours", "lifeguard", "plain"]


def test_plot_is_drawn_or_missing_matplotlib_reported(tmp_path: Path) -> None:
    picture = tmp_path / "run.svg"
    done = simulate("swim", "--nodes", "10", "--minutes", "0.7", "--plot", str(picture))
    try:
        import matplotlib  # noqa: F401
    except ImportError:
        assert done.returncode == 2 and "matplotlib" in done.stderr
    else:
        assert done.returncode == 0, done.stderr
        assert "<svg" in picture.read_text(encoding="utf-8")


@pytest.mark.parametrize("words", [(), ("raft?",), ("swim", "--nodes", "0"), ("swim", "--scenario", "war"), ("swim", "--preset", "moon")])
def test_usage_errors_are_readable(words: tuple[str, ...]) -> None:
    done = simulate(*words)
    assert done.returncode == 2
    assert done.stderr and "Traceback" not in done.stderr


@pytest.mark.slow
def test_a_fleet_loses_a_zone_its_leader_and_all_coordinators() -> None:
    words = ("fleet", "--agents", "60", "--users", "600", "--think", "2", "--seconds", "120")
    found = json.loads(simulate(*words, "--json").stdout)["found"]
    assert found["calm"]["failed"] == found["calm"]["waited"] == found["leader"]["failed"] == 0
    assert found["zone"]["replicas"] == [60, 40, 60] and 0.3 < found["zone"]["keys_moved"] < 0.4
    assert found["zone"]["waited"] > 0 and 3.0 < found["zone"]["whole_s"] < 6.0
    assert found["coordinators"]["failed"] > 0 and found["coordinators"]["whole_s"] > 60.0
    table = simulate(*words, "--scenario", "zone")
    assert "| failed |" in table.stdout and "60 / 40 / 60" in table.stdout
    assert "found nothing" in simulate("fleet", "--scenario", "nothing").stderr
