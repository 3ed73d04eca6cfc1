"""Judging a TCP flow from the kernel's counters."""

from agent.proxy.upstream.liveness import FlowHealth, FlowSample


def observed(health, *samples):
    for unanswered, silence_s in samples:
        health.observe(FlowSample(unanswered, silence_s))
    return health.is_suspect, health.is_dead


def test_one_lost_segment_is_not_suspect():
    assert observed(FlowHealth(), (1, 0.3), (0, 0.1), (1, 60.0)) == (False, False)


def test_a_flow_is_dead_once_it_loses_segments_that_a_new_connection_does_not():
    health = FlowHealth()
    assert observed(health, (2, 1.0)) == (True, False)
    health.on_probe_connected(FlowSample(2, 1.0))
    assert observed(health, (3, 1.5), (4, 3.0), (5, 6.5)) == (True, False)
    assert observed(health, (5, 7.0)) == (True, True)


def test_a_flow_survives_an_outage_of_the_whole_path():
    health = FlowHealth()
    assert observed(health, (2, 1.0), (5, 7.0), (6, 20.0)) == (True, False)
    health.on_probe_connected(FlowSample(6, 20.0))
    assert observed(health, (6, 25.0), (7, 25.5)) == (True, False)  # its next retransmission comes long after the outage
    assert observed(health, (0, 0.1)) == (False, False)


def test_a_probe_says_nothing_about_a_later_outage():
    health = FlowHealth()
    observed(health, (2, 1.0))
    health.on_probe_connected(FlowSample(2, 1.0))
    assert observed(health, (0, 0.1), (2, 1.0), (5, 7.0), (6, 20.0)) == (True, False)
    assert health.needs_probe
