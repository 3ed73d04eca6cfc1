"""A collection that has data is restricted to other regions."""

import pytest

from pilotfish import InvalidRequest, Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.wait import BOUND_S


def test_a_store_refuses_a_restriction_that_its_data_breaks_and_keeps_the_data(tmp_path):
    def agent_in_us(**collections):
        documents = {"data": str(tmp_path), "collections": {name: {"regions": regions} for name, regions in collections.items()}}
        return AgentProcess({"agent": {"id": "a", "region": "us"}, "api": {"listen": "127.0.0.1:0"}, "documents": documents})

    with agent_in_us() as agent, Sidecar(agent.addresses["api"][0], timeout_s=BOUND_S) as sidecar:
        sidecar.documents.document("health", "ann").put({"allergy": "nuts"})
        sidecar.documents.document("drafts", "ann").put({"text": "Dear Bob"})
        sidecar.documents.document("drafts", "ann").delete()

    with pytest.raises(AssertionError, match=r"cannot start.*health\.regions excludes us"), agent_in_us(health=["eu"]):
        pass

    with agent_in_us(health=["eu", "us"], drafts=["eu"]) as agent, Sidecar(agent.addresses["api"][0], timeout_s=BOUND_S) as sidecar:
        assert sidecar.documents.document("health", "ann").get().value == {"allergy": "nuts"}
        with pytest.raises(InvalidRequest, match="restricted to eu"):
            sidecar.documents.document("drafts", "ann").get()
