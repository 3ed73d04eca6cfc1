"""Linearizable objects without Redis: stored on peers and ordered by the consensus group."""

import threading
from typing import Any

import pytest

from pilotfish import Sidecar
from pilotfish.errors import CompareFailed
from tests.harness.agent import AgentProcess
from tests.harness.consensus.group import Group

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
