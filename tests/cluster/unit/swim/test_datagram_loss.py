"""Blocked UDP is told apart from a busy member and from occasional loss."""

from agent.cluster.swim.probe import DatagramLoss


def after_three_stream_probes() -> DatagramLoss:
    loss = DatagramLoss()
    for second in range(3):
        assert not loss.members(second + 10)
        loss.on_stream_only("b", second, second)
    return loss


def test_member_that_answers_only_over_streams_is_named_for_a_while():
    loss = after_three_stream_probes()
    assert (loss.members(2), loss.members(10), loss.members(1000)) == ([], ["b"], [])


def test_late_datagram_shows_that_the_member_was_only_busy():
    loss = after_three_stream_probes()
    loss.on_late_ack(2)
    assert not loss.members(10)


def test_only_that_member_s_datagram_ends_the_problem():
    loss = after_three_stream_probes()
    loss.on_datagram_ack("c")
    assert loss.members(10) == ["b"]
    loss.on_datagram_ack("b")
    assert not loss.members(10)
