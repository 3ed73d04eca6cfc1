"""A lease covers the assignments in an agent's documents, so it is never sent before them."""

import pytest

from agent.fleet.control.core.messages import (
    TOPICS_MAX,
    VERSION,
    Document,
    FromAgent,
    FromCoordinator,
    Heartbeat,
    HeartbeatAck,
    Leave,
    Redirect,
    Register,
    Subscribe,
    Unreadable,
    Welcome,
    from_coordinator,
)
from agent.fleet.coordinator.fleet import AgentRecord, Fleet


class Line:
    """A fleet with one agent, and the messages sent to it."""

    def __init__(self) -> None:
        self.now = 100.0
        self.told: list[FromCoordinator] = []
        self.slow = False
        self.fleet = Fleet(now=lambda: self.now)
        self.fleet.send_to_agent = self.fleet.topics.send_to_agent = self._say
        self.fleet.topics.waiting = lambda agent: 2**30 if self.slow else 0
        self.fleet.lead(1)

    def _say(self, agent: str, data: bytes) -> bool:
        self.told.append(from_coordinator(data))
        return True

    def on_receive(self, message: FromAgent) -> list[type]:
        """The kinds of messages sent in response, except plain acknowledgements."""
        self.told.clear()
        self.fleet.on_message("web-1", message, 10)
        return [type(one) for one in self.told if one != HeartbeatAck(0)]


def test_lease_follows_the_documents_it_covers() -> None:
    line = Line()
    line.fleet.publish("shards/carts", b"web-1 has all")
    line.on_receive(Register(1, 7, follows=(Subscribe("shards/carts"),)))
    welcome = line.told[0]
    assert isinstance(welcome, Welcome) and not welcome.counts  # the document is still to come
    assert line.on_receive(Heartbeat(1)) == [Document, HeartbeatAck]
    assert line.on_receive(Heartbeat(2)) == [HeartbeatAck]
    line.fleet.publish("shards/carts", b"web-2 has all")
    line.slow = True
    assert line.on_receive(Heartbeat(3)) == []
    line.slow = False
    assert line.on_receive(Heartbeat(4)) == [Document, HeartbeatAck]


def test_no_lease_while_its_shards_are_being_given_to_others() -> None:
    line = Line()
    assert line.on_receive(Register(1, 7)) == [Welcome]
    line.fleet.withheld.add("web-1")
    assert line.on_receive(Heartbeat(1)) == []
    line.fleet.withheld.discard("web-1")
    assert line.on_receive(Heartbeat(2)) == [HeartbeatAck]


def test_new_leader_publishes_before_extending_leases() -> None:
    line = Line()
    line.fleet.guards.add("shards")
    line.fleet.lead(2)
    assert line.on_receive(Register(1, 7, follows=(Subscribe("shards/carts"),))) == [Welcome]
    assert isinstance(line.told[0], Welcome) and not line.told[0].counts
    assert line.on_receive(Heartbeat(1)) == []
    line.fleet.publish("shards/carts", b"web-2 has all")
    line.fleet.published("shards")
    assert line.on_receive(Heartbeat(2)) == [Document, HeartbeatAck]


def test_duplicate_name_waits_for_the_previous_lease() -> None:
    """The coordinator cannot tell a restarted process from a duplicate."""
    line = Line()
    line.on_receive(Register(VERSION, 7))
    line.now += 1.0
    assert line.on_receive(Heartbeat(1)) == [HeartbeatAck]
    line.on_receive(Register(VERSION, 8))
    assert line.told == [Welcome("", 1, 1.0, 3.5, False)]
    line.now += 0.9
    line.fleet.poll()
    assert line.on_receive(Heartbeat(1)) == []
    for _ in range(4):
        line.now += 0.8
        line.fleet.poll()
    assert line.on_receive(Heartbeat(2)) == [HeartbeatAck]
    # An agent that announced its departure has no lease.
    line.on_receive(Leave("drained"))
    line.on_receive(Register(VERSION, 9))
    assert line.told == [Welcome("", 1, 1.0, 3.5, True)]
    # The previous leader may also have granted one.
    line.fleet.know([AgentRecord("web-1", instance=3)])
    assert line.on_receive(Heartbeat(1)) == []


def test_incompatible_agent_or_excess_topics_get_an_error() -> None:
    line = Line()
    line.on_receive(Register(VERSION + 1, 7))
    assert isinstance(line.told[0], Redirect) and line.told[0].reason == "version"
    line.on_receive(Register(VERSION, 7))
    for number in range(TOPICS_MAX):
        line.on_receive(Subscribe(f"shards/{number}"))
    line.on_receive(Subscribe("shards/0", b"another"))
    with pytest.raises(Unreadable, match="topics"):
        line.on_receive(Subscribe("shards/more"))
