import pytest

from pilotfish import Sidecar
from tests.harness.agent import AgentProcess


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with AgentProcess({"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(tmp_path_factory.mktemp("data"))}}) as agent:
        yield agent.addresses["api"][0]


@pytest.fixture
def sidecar(address):
    with Sidecar(address, timeout_s=60) as client:
        yield client
