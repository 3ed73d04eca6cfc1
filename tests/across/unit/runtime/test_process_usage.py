"""The agent's own resource use."""

import psutil
import pytest

from agent.runtime import resource_usage


def test_cpu_is_process_time_since_the_previous_reading(monkeypatch):
    monkeypatch.setattr(resource_usage, "process_time", iter([3.0, 3.5, 3.5]).__next__)
    monkeypatch.setattr(resource_usage, "perf_counter", iter([10.0, 12.0, 14.0]).__next__)
    usage = resource_usage.ProcessUsage()
    assert (usage.cores(), usage.cores()) == (0.25, 0.0)


@pytest.mark.parametrize("statm", [resource_usage.STATM, "/no/procfs"])
def test_resident_memory_is_read_with_and_without_procfs(monkeypatch, statm):
    monkeypatch.setattr(resource_usage, "STATM", statm)
    assert resource_usage.ProcessUsage().resident_bytes() == pytest.approx(psutil.Process().memory_info().rss, rel=0.2)
