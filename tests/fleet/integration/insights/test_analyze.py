"""`pilotfish analyze` and the sampling interval in `pilotfish simulate`."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.agent import ROOT
from tests.harness.command import pilotfish

START = 1_699_920_000


@pytest.fixture
def export(tmp_path):
    rows = (f"{START + 1800 * i},{900 if i == 96 else 100 + i % 3}\n" for i in range(192))
    (tmp_path / "a.csv").write_text("time,requests\n" + "".join(rows))
    return str(tmp_path / "a.csv")


def test_anomalies(export):
    found = json.loads(pilotfish("analyze", "anomalies", export, "--json").stdout)["anomalies"]
    assert [(one["time"], one["value"]) for one in found] == [("2023-11-16T00:00:00+00:00", 900)]


@pytest.mark.slow
def test_names_outside_the_terminals_encoding_are_escaped(export, tmp_path):
    rows = Path(export).read_text().splitlines()[1:]
    (tmp_path / "named.csv").write_text("\n".join(["time,dur\u00e9e", *rows]), encoding="utf-8")
    command = [sys.executable, "-m", "agent", "analyze", "anomalies", tmp_path / "named.csv"]
    assert b"dur\\xe9e" in subprocess.check_output(command, env={**os.environ, "PYTHONIOENCODING": "ascii"}, cwd=ROOT)


@pytest.mark.slow
def test_plot(export, tmp_path):
    pytest.importorskip("matplotlib")
    assert "2023-11-16" in pilotfish("analyze", "anomalies", export, "--plot", str(tmp_path / "a.png")).stdout
    assert (tmp_path / "a.png").read_bytes().startswith(b"\x89PNG")


def test_forecast_horizons_respect_the_sampling_interval(export):
    result = pilotfish("simulate", "forecast", export, "--json")
    assert "30 minutes apart" in result.stderr
    assert [row["ahead"] for row in json.loads(result.stdout)["minutes"]] == [30]


def test_root_cause(tmp_path):
    for file, slow in (("normal", ()), ("incident", ("web", "api", "mail"))):
        rows = (
            f"{START + 60 * i},{name},latency,{1 + (i > 3 and name in slow)}\n" for i in range(8) for name in ("web", "api", "db", "mail")
        )
        (tmp_path / file).write_text("time,service,metric,value\n" + "".join(rows))
    (tmp_path / "graph").write_text("caller,callee\nWEB,api.\napi,db\n")
    files = str(tmp_path / "incident"), f"--baseline={tmp_path}/normal", f"--graph={tmp_path}/graph"
    command = "analyze", "root-cause", *files, "--service=web", "--metric=latency", "--at=2023-11-14T00:04:00Z"
    assert [one["service"] for one in json.loads(pilotfish(*command, "--json").stdout)["ranking"]] == ["api", "web", "mail", "db"]
    for mistake, hint in (("--service=wep", "such as web"), ("--at=2020-01-01", "the file covers")):
        result = pilotfish(*command, mistake)
        assert result.returncode == 2 and hint in result.stderr
