"""Linearizable objects without Redis: stored on peers and ordered by the consensus group."""

import threading
from functools import partial
from typing import Any

import httpx
import pytest

from pilotfish import Sidecar
from pilotfish.errors import CompareFailed
from tests.harness.agent import AgentProcess
from tests.harness.consensus.group import Group
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("consensus")
EACH = 15


class Objects(Group):
    def __init__(self, *names: str) -> None:
        super().__init__(
            *names, each=lambda name: {"peers": {"bind": f"{self.hosts[name]}:0", "timeout": "2s", "warm": {"enabled": False}}}
        )

    def start_with(self, name: str, own: dict[str, Any]) -> AgentProcess:
        return super().start_with(name, {**own, "objects": {"namespaces": {"n": {"coherence": "linearizable", "ttl": "10m"}}}})


def test_compare_and_set_at_several_agents_loses_no_update() -> None:
    with Objects("a", "b", "c") as group:
        group.leader()

        def add(name: str) -> None:
            with Sidecar(group.agents[name].addresses["api"][0], timeout_s=20) as sidecar:
                space = sidecar.objects.namespace("n")
                done = 0
                while done < EACH:
                    found = space.get("count")
                    try:
                        if found is None:
                            space.put("count", 1, if_absent=True)
                        else:
                            space.put("count", found.value + 1, if_version=found.version)
                        done += 1
                    except CompareFailed:
                        pass

        adding = [threading.Thread(target=add, args=(name,)) for name in "abc"]
        for one in adding:
            one.start()
        for one in adding:
            one.join()
        for name in "abc":
            with Sidecar(group.agents[name].addresses["api"][0], timeout_s=20) as sidecar:
                found = sidecar.objects.namespace("n").get("count")
                assert found is not None and found.value == 3 * EACH


@pytest.mark.slow
def test_a_claim_holds_after_its_owner_has_restarted() -> None:
    names = [f"name-{number}" for number in range(20)]

    def claim(agent: AgentProcess, name: str) -> int:
        url = f"http://{agent.addresses['api'][0]}/v1/objects/n/{name}"
        status = httpx.put(
            url, content=b"", headers={"If-None-Match": "*", "Idempotency-Key": name}, trust_env=False, timeout=60
        ).status_code
        return 0 if status == 503 else status

    def claims(agent: AgentProcess) -> set[int]:
        return {wait_until(partial(claim, agent, name), "a decision") for name in names}

    with Objects("a", "b", "c") as group:
        group.leader()
        assert claims(group.agents["a"]) == {200}
        group.agents["c"].kill()
        assert claims(group.start("c")) == {412}
