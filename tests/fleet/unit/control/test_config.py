"""Validation of the `control` section."""

import pytest

from agent.fleet.control.config import ControlConfig, control_problems


@pytest.mark.parametrize(("host", "paths"), [("127.0.0.2", []), ("localhost", []), ("127.example.com", ["security"])])
def test_only_loopback_coordinators_need_no_security(host, paths):
    assert [path for path, _ in control_problems(ControlConfig(coordinators=(f"{host}:15041",)), cluster=False)] == paths
