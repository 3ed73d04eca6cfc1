from collections.abc import Iterator

import pytest

from tests.harness.state.threaded_api import StateRig, state_rig


@pytest.fixture
def rig() -> Iterator[StateRig]:
    with state_rig() as made:
        yield made


@pytest.fixture(params=["voter", "client"])
def role(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Runs a test at a replica, and again at an agent without one."""
    monkeypatch.setattr(StateRig, "role", request.param)
    return str(request.param)
