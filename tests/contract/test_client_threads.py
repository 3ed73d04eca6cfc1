"""The synchronous SDK, from threads and forked processes."""

import asyncio
import os
import subprocess
import sys
import threading
from typing import Any

import pytest

from agent.client import (
    LockLost,
    Sidecar,
)
from tests.harness.state.sidecar import StateThread
from tests.harness.wait import BOUND_S, wait_until

FORKS = """
import os, sys
from agent.client import Sidecar
with Sidecar(sys.argv[1]) as sidecar:
    held = sidecar.lock("job").acquire()
    child = os.fork()
    if child == 0:
        sys.exit(0)
    status = os.waitpid(child, 0)[1]
    held.check()
    print(status, sidecar.lock("job").holder().token == held.token)
"""


def test_fork_leaves_the_parent_client_intact(state: StateThread) -> None:
    done = subprocess.run([sys.executable, "-c", FORKS, state.address], capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout == "0 True\n", done.stderr


def test_a_sidecar_serves_processes_that_were_forked_before_it_was_used(state: StateThread) -> None:
    with Sidecar(state.address, timeout_s=10) as sidecar:
        for used in (False, True):
            child = os.fork()
            if not child:
                try:
                    sidecar.kv.put("fork", "1")
                    os._exit(0)
                except RuntimeError:
                    os._exit(1)
                finally:
                    os._exit(2)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == int(used)
            item = sidecar.kv.get("fork")
            assert item is not None and item.text == "1"


def test_the_facade_does_the_same_from_threads(state: StateThread) -> None:
    with Sidecar(state.address) as sidecar:
        sidecar.kv.put("a", "1")
        item = sidecar.kv.get("a")
        assert item is not None and item.text == "1"
        events: list[Any] = []
        watch = sidecar.kv.watch("t/")
        watch.open()
        watcher = threading.Thread(target=lambda: events.extend(watch))
        watcher.start()

        def add(number: int) -> None:
            for turn in range(10):
                sidecar.counter("hits").add()
                with sidecar.lock("job") as held:
                    held.check()
                    sidecar.kv.put(f"t/{number}", str(turn))

        threads = [threading.Thread(target=add, args=(number,)) for number in range(5)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(60)
        assert sidecar.counter("hits").get() == 50
        wait_until(lambda: len(events) == 50, "all events")
        watch.close()
        watcher.join(60)
        assert not watcher.is_alive()
        assert sorted(item.key for item in sidecar.kv.scan("t/")) == [f"t/{number}".encode() for number in range(5)]
        assert sidecar.kv.delete_range("t/") == 5
        with sidecar.leases.grant(5) as lease:
            assert lease.left_s > 0 and not lease.is_lost and not lease.wait_lost(0.01)
        with sidecar.election("job").campaign("me") as leadership:
            leadership.proclaim("still me")
            leader = sidecar.election("job").leader()
            assert leader is not None and leader.value == "still me"
            assert next(sidecar.election("job").observe()) == leader
        assert sidecar.status()["role"] == "leader"


def test_the_facade_waits_within_a_running_loop_and_refuses_to_wait_for_itself(state: StateThread) -> None:
    with Sidecar(state.address) as sidecar:

        async def main() -> None:
            sidecar.kv.put("a", "1")
            item = sidecar.kv.get("a")
            assert item is not None

        asyncio.run(main())
        raised: list[BaseException] = []
        held = sidecar.lock("job", ttl_s=1.5).acquire()

        def on_lost() -> None:
            try:
                sidecar.kv.get("a")
            except RuntimeError as error:
                raised.append(error)

        held.on_lost(on_lost)
        state.do(lambda: state.service.pass_time(100))
        assert held.lease.wait_lost(BOUND_S)
        with pytest.raises(LockLost):
            held.check()
        assert "hand the work to another thread" in str(raised[0])
