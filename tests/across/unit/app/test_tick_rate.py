"""The agent's tick slows down only after seconds without work."""

from agent.app.agent import IDLE_AFTER_S, TICK_S, TickRate
from agent.runtime.ticks import IDLE_TICK_S


class Ticker:
    def __init__(self):
        self._rate = TickRate()
        self._now = 1000.0
        self._cpu_s = 0.0

    def intervals(self, seconds, cpu_share=0.01, is_needed=False):
        intervals_s = []
        while sum(intervals_s) < seconds:
            intervals_s.append(self._rate.next_interval_s(self._now, self._cpu_s, is_needed=is_needed))
            self._now += intervals_s[-1]
            self._cpu_s += intervals_s[-1] * cpu_share
        return intervals_s


def idle_ticker():
    ticker = Ticker()
    ticker.intervals(2 * IDLE_AFTER_S)
    return ticker


def test_a_new_agent_ticks_promptly():
    assert set(Ticker().intervals(IDLE_AFTER_S - 1)) == {TICK_S}


def test_an_idle_agent_ticks_slowly():
    assert set(idle_ticker().intervals(60)) == {IDLE_TICK_S}


def test_ticks_stay_prompt_for_a_while_after_they_were_needed():
    ticker = idle_ticker()
    assert ticker.intervals(TICK_S, is_needed=True) == [TICK_S]
    assert set(ticker.intervals(IDLE_AFTER_S - 1)) == {TICK_S}


def test_a_working_event_loop_ticks_promptly():
    _, *later = idle_ticker().intervals(60, cpu_share=0.5)
    assert set(later) == {TICK_S}
