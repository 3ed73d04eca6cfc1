"""When an agent stops waiting for an election."""

import pytest

from agent.consensus.leader_loss import LeaderLoss


def poll_without_leader(loss: LeaderLoss, count: int) -> None:
    for _ in range(count):
        loss.poll(False)


@pytest.mark.parametrize(("election_s", "polls"), [(0.8, 5), (3.0, 18)])
def test_a_loss_is_lasting_after_several_election_timeouts(election_s: float, polls: int) -> None:
    loss = LeaderLoss(election_s, poll_s=1.0)
    for _ in range(2):  # each new leader restarts the count
        loss.poll(True)
        poll_without_leader(loss, polls - 1)
        assert not loss.is_lasting
        loss.poll(False)
        assert loss.is_lasting


def test_a_starting_agent_waits_for_its_first_leader() -> None:
    loss = LeaderLoss(0.8, poll_s=1.0)
    poll_without_leader(loss, 100)
    assert not loss.is_lasting
