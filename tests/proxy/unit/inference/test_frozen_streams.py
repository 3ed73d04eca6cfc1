"""A stream that falls silent counts against its server. A user who stops a healthy one does not."""

import pytest

from agent.proxy.inference.core.placement import Placement, Placer
from agent.proxy.inference.core.prompt import read_prompt
from loadtest.chat.simulation import cluster_of

PROMPT = read_prompt(b'{"model": "m", "stream": true, "messages": [{"role": "user", "content": "Hello"}]}')
FROZEN = {"gaps_s": [], "silence_s": 4.0}
HEALTHY = {"gaps_s": [0.05] * 100, "silence_s": 0.04}
PAUSING = {"gaps_s": [3.0], "silence_s": 0.0, "completed": True}


def stream(placer, cluster, now, *, gaps_s, silence_s, completed=False, has_slow_reader=False):
    placement = Placement(placer, cluster, PROMPT, -1, now)
    placement.begin(cluster.endpoints[0], now)
    placement.first_token(now)
    placement.has_slow_reader = has_slow_reader
    for gap_s in gaps_s:
        now += gap_s
        placement.progress(now)
    placement.finish(now + silence_s, completed, 1 + len(gaps_s))
    return now + silence_s


@pytest.mark.parametrize(
    ("calls", "is_frozen"),
    [
        pytest.param([FROZEN] * 2, True, id="after the first token"),
        pytest.param([{**HEALTHY, "silence_s": 4.0}] * 2, True, id="in the middle"),
        pytest.param([FROZEN, FROZEN, HEALTHY], False, id="recovered"),
        pytest.param([HEALTHY] * 5, False, id="stopped by users"),
        pytest.param([{"gaps_s": [2.0], "silence_s": 1.9}] * 5, False, id="slow model"),
        pytest.param([PAUSING, FROZEN, FROZEN], False, id="stopped in a usual pause"),
        pytest.param([{**FROZEN, "has_slow_reader": True}] * 5, False, id="slow readers"),
    ],
)
def test_only_unusual_silence_freezes_a_server(calls, is_frozen):
    placer, cluster, now = Placer(), cluster_of("ml_optimized", 3, 1), 1.0
    for call in calls:
        now = stream(placer, cluster, now, **call)
    assert placer.server(cluster.endpoints[0].address).is_frozen(now, 0) == is_frozen
