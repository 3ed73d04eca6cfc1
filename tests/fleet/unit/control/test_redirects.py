"""When a follower redirects an agent that has lost its leader, on an injected clock."""

from agent.fleet.control.core.messages import VERSION, Redirect, Register, from_coordinator
from agent.fleet.coordinator.fleet import Fleet

LEADER_ADDRESS = "127.0.0.1:1"


def test_waiting_agent_is_redirected_as_soon_as_its_lost_leader_is_reelected():
    now = 0.0
    received = []
    follower = Fleet(now=lambda: now, name="follower")

    def send_to_agent(agent, data):
        received.append(from_coordinator(data))
        return True

    def redirects():
        return [message.places for message in received if isinstance(message, Redirect)]

    follower.send_to_agent = send_to_agent
    follower.follow("leader", LEADER_ADDRESS, term=1)
    registration = Register(VERSION, 1, "eu", "a", "1.0", 1.0, {}, (), term=1, lost="leader")
    follower.on_message("one", registration, size_bytes=0)
    now = 4.0
    follower.poll()
    assert redirects() == []

    follower.follow("leader", LEADER_ADDRESS, term=2)
    follower.poll()
    assert redirects() == [(LEADER_ADDRESS,)]
