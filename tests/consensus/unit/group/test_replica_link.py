"""Which replica an agent without one talks to."""

import pytest

from agent.consensus.messages import PROBE_TICKET, CommandResult
from agent.consensus.remote_reads import BACKGROUND_POLLS, SILENT_POLLS, Demand, ReplicaLink


class World:
    """Three replicas. `leaders` holds the leader that each responsive one names."""

    def __init__(self) -> None:
        self.leaders = {"a": "a", "b": "a", "c": "a"}
        self.streams = dict.fromkeys("abc", b"1")
        self.advertised = "a"
        self.probed: list[str] = []
        self.resent_to: list[str] = []
        self.link = ReplicaLink(self.probed.append)
        self.link.resenders.append(lambda: self.resent_to.append(self.link.replica))

    def poll(self, times: int = 1, demand: Demand = Demand.URGENT) -> int:
        """Returns the number of probes."""
        probes = 0
        for _ in range(times):
            self.link.want(demand)
            self.link.poll(list("abc"), self.advertised)
            probes += self.answer()
        return probes

    def answer(self) -> int:
        probed = self.probed[::-1]
        self.probed.clear()
        for name in probed:
            if name in self.leaders:
                self.link.on_probe_result(name, CommandResult(PROBE_TICKET, "", self.streams[name], self.leaders[name]))
        return len(probed)


@pytest.fixture
def world() -> World:
    world = World()
    world.poll()
    world.resent_to.clear()
    return world


def test_idle_agent_stays_with_the_leader_and_sends_nothing(world):
    assert world.poll(20, Demand.NONE) == 0
    assert (world.link.replica, world.link.has_leader) == ("a", True)


def test_held_queries_cost_one_probe_in_several_polls(world):
    assert world.poll(5 * BACKGROUND_POLLS, Demand.BACKGROUND) == 5
    assert not world.resent_to


def test_silent_leader_is_replaced_before_gossip_notices(world):
    world.leaders = {"b": "", "c": ""}
    world.poll(SILENT_POLLS + 1)
    assert world.resent_to == ["c"] and not world.link.has_leader
    world.leaders = {"b": "b", "c": "b"}
    world.poll()
    assert (world.link.replica, world.link.leader) == ("b", "b")


def test_unreachable_leader_does_not_draw_the_link_back(world):
    del world.leaders["a"]
    world.poll(20)
    assert world.resent_to == ["c"] and world.link.has_leader


def test_broken_connection_is_replaced_at_once(world):
    del world.leaders["a"]
    world.link.lost("a")
    world.answer()
    assert world.resent_to == ["c"]


def test_queries_are_sent_again_if_the_replica_lost_messages(world):
    world.streams["a"] = b"2"
    world.poll(3)
    assert world.resent_to == ["a"]
