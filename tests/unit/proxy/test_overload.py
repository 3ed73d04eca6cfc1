"""The overload guard caps the load near the memory limit."""

from agent.proxy.overload import LOAD_MIN, OverloadGuard
from agent.runtime.log import Logger
from agent.runtime.memory_pressure import MemoryPressure


def guard_at(share):
    guard = OverloadGuard()
    guard.memory_share = share
    return guard


def test_load_is_capped_where_memory_became_short():
    requests = 0
    guard = guard_at(lambda: 0.3 + requests / 10_000)
    while guard.admits_request(requests, requests, 1.0):
        requests += 1
    assert 5000 <= requests <= 5032
    assert guard.admits_request(4000, 4000, 2.0), "freed memory is reused, although the process does not shrink"
    assert guard.admits_connection(requests, requests + 1, 2.0), "a connection can still get its 503"
    requests = 0
    assert guard.admits_request(9000, 9000, 3.0)


def test_some_traffic_continues_when_memory_is_full():
    guard = guard_at(lambda: 0.99)
    assert guard.admits_request(LOAD_MIN - 1, 1000, 1.0)
    assert not guard.admits_request(LOAD_MIN, 1000, 1.0)


def test_socket_buffers_count_if_the_container_is_the_agents(tmp_path):
    (tmp_path / "statm").write_text("0 0 0")
    (tmp_path / "memory.max").write_text("1000\n")
    (tmp_path / "memory.stat").write_text("anon 1\nsock 250\nshmem 0\n")
    memory = MemoryPressure(Logger(), tmp_path / "statm", tmp_path)
    memory.limit_bytes = 1000
    assert memory.share() == 0.25
    memory.limit_bytes = 500
    assert memory.share() == 0.0
