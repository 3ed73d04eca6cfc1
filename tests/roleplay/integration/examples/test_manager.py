"""examples/manager.py against the demo fleet."""

import os
import re
import subprocess
import sys

import httpx
import pytest

from tests.harness.agent import ROOT
from tests.harness.fleet_demo import PATIENCE_S, fleet_demo
from tests.harness.wait import BOUND_S, wait_until


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_example_measures_the_fleet_and_routes_to_a_model_server():
    with fleet_demo("--agents", "2", "--regions", "2") as screen:
        admin = screen.address("metrics").removesuffix("/metrics")
        addresses = {"PILOTFISH_API": screen.address("SDK"), "PILOTFISH_ADMIN": admin, "PILOTFISH_COORDINATOR": screen.address("console")}

        def run_with_data():
            command = [sys.executable, ROOT / "examples/manager.py"]
            ran = subprocess.run(command, env=os.environ | addresses, capture_output=True, text=True, timeout=PATIENCE_S)
            assert ran.returncode == 0, ran.stderr
            has_figures = "measured on the fleet" in ran.stdout and "no data" not in ran.stdout
            return has_figures and "estimated_complexity" not in ran.stdout and "It is in region us" in ran.stdout and ran

        ran = wait_until(run_with_data, "every figure", PATIENCE_S, interval_s=2)
        print(ran.stdout, ran.stderr)
        models = httpx.get(f"{admin}/config", trust_env=False, timeout=BOUND_S).json()["services"]["llm"]["endpoints"]
    assert float(re.search(r"max_latency_ms: (\S+),", ran.stdout)[1]) > 0
    assert 0 < float(re.search(r"min_availability: (\S+),", ran.stdout)[1]) <= 100
    assert "interest in fantasy" in ran.stdout and "Profile: {'class': 'ranger'} from l" in ran.stdout
    assert re.search(r"Routed to: (\S+) of llm, by ml_optimized", ran.stdout)[1] == models[1]["address"]
    assert "geographic_origin" not in ran.stdout and "request_type" not in ran.stdout and "raise no alerts" not in ran.stderr
    assert "config key consensus.nodes is unused" in ran.stderr
