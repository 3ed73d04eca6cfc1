"""The overload guard caps the load near the memory limit."""

import pytest

from agent.framework.memory_pressure import MemoryPressure
from agent.proxy.overload import LOAD_MIN, OverloadGuard
from agent.runtime.cgroup import Cgroup
from agent.runtime.log import Logger


def guard_at(share):
    guard = OverloadGuard()
    guard.memory_share = share
    return guard


def test_load_is_capped_where_memory_became_short():
    requests = 0
    guard = guard_at(lambda sockets: 0.3 + requests / 10_000)
    while guard.admits_request(requests, requests, 1.0):
        requests += 1
    assert 5000 <= requests <= 5032
    assert guard.admits_request(4000, 4000, 2.0), "freed memory is reused, although the process does not shrink"
    assert guard.admits_connection(requests, requests + 1, 2.0), "a connection can still get its 503"
    requests = 0
    assert guard.admits_request(9000, 9000, 3.0)


def test_some_traffic_continues_when_memory_is_full():
    guard = guard_at(lambda sockets: 0.99)
    assert guard.admits_request(LOAD_MIN - 1, 1000, 1.0)
    assert not guard.admits_request(LOAD_MIN, 1000, 1.0)


@pytest.mark.parametrize(
    ("files", "share"),
    [
        ({"memory.max": "1024000", "memory.stat": "anon 1\nsock 256000\nslab 102400"}, 0.35),
        ({"memory.limit_in_bytes": "1024000", "memory.kmem.usage_in_bytes": "102400"}, 0.1),
    ],
    ids=["v2", "v1"],
)
def test_kernel_memory_of_sockets_counts_if_the_container_is_the_agents(tmp_path, files, share):
    for name, text in {"statm": "0 0 0", **files}.items():
        (tmp_path / name).write_text(text)
    memory = MemoryPressure(Logger(), tmp_path / "statm", Cgroup(tmp_path))
    memory.limit_bytes = 1_024_000
    assert memory.share(100) == share
    assert memory.share(10) == pytest.approx(share - 0.05), "the other kernel objects are caches"
    memory.limit_bytes = 512_000
    assert memory.share(100) == 0.0
