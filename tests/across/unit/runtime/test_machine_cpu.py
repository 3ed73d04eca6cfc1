"""The machine's CPU use, which stands in where a cgroup has no limit."""

from collections import namedtuple

import psutil
import pytest

from agent.runtime import resource_usage
from agent.runtime.cgroup import Cgroup
from agent.runtime.resource_usage import ResourceUsage

Times = namedtuple("Times", "user idle iowait guest")


class Machine:
    """One core. Half of its user time is a guest's, and half of the rest waits for I/O."""

    def __init__(self):
        self.now = self._busy_s = 0.0

    def run(self, seconds, busy):
        self.now += seconds
        self._busy_s += seconds * busy

    def times(self):
        rest_s = self.now - self._busy_s
        return Times(self._busy_s, rest_s / 2, rest_s / 2, self._busy_s / 2)


@pytest.fixture
def machine(monkeypatch):
    machine = Machine()
    monkeypatch.setattr(psutil, "cpu_times", machine.times)
    monkeypatch.setattr(resource_usage, "perf_counter", lambda: machine.now)
    return machine


def test_two_sections_of_one_report_get_the_same_value(machine, tmp_path):
    usage = ResourceUsage(Cgroup(tmp_path))
    for busy in (0.75, 0.25):
        machine.run(1, busy)
        assert [usage.read()[0], usage.read()[0]] == [busy, busy]


def test_one_meter_does_not_shorten_anothers_sample(machine, tmp_path):
    frequent, rare = ResourceUsage(Cgroup(tmp_path)), ResourceUsage(Cgroup(tmp_path))
    for busy in (1.0, 0.5):
        machine.run(1, busy)
        assert frequent.read()[0] == busy
    assert rare.read()[0] == 0.75
