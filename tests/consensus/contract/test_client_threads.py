"""The synchronous SDK, from threads and forked processes."""

import asyncio
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest

from pilotfish import (
    AsyncSidecar,
    LockLost,
    Sidecar,
    Unavailable,
    WaitOver,
)
from pilotfish.loop_thread import _ThreadWaiter
from pilotfish.session import SessionNumbers
from pilotfish.transport import Api
from tests.harness.state.sidecar import LossyRelay, StateThread
from tests.harness.wait import BOUND_S, wait_until

CLAIM_TTL_S = 777
FORKS = """
import os, sys
from pilotfish import Sidecar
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


def test_child_that_leaves_a_block_does_not_release_its_parents_lock(state: StateThread) -> None:
    script = FORKS.replace('held = sidecar.lock("job").acquire()', 'held = (lock := sidecar.lock("job")).__enter__()')
    script = script.replace("sys.exit(0)", "sys.exit(lock.__exit__(SystemExit))")
    done = subprocess.run([sys.executable, "-c", script, state.address], capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout == "0 True\n", done.stderr


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")  # such a fork is what it tests
def test_forked_children_use_sessions_of_their_own(state: StateThread) -> None:
    """With the parent's session, a child's first write would be taken for a retry of the parent's next."""
    with Sidecar(state.address, timeout_s=10) as sidecar:
        for count in (1, 3, 5):
            child = os.fork()
            if not child:
                try:
                    with sidecar.lock("job"):
                        added = sidecar.counter("forks").add()
                    os._exit(added)
                finally:
                    os._exit(0)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == count
            assert sidecar.counter("forks").add() == count + 1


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


def test_reads_need_no_background_thread_and_outlast_a_closed_connection(state: StateThread) -> None:
    with LossyRelay(state.address) as relay, Sidecar(relay.address) as sidecar:
        threads = set(threading.enumerate())
        assert sidecar.kv.get("a") is None
        relay.cut()
        assert sidecar.kv.get("a") is None
        assert "pilotfish-client" not in {thread.name for thread in set(threading.enumerate()) - threads}


def test_blocking_write_whose_response_is_lost_applies_once(state: StateThread) -> None:
    with LossyRelay(state.address) as relay, Sidecar(relay.address, timeout_s=BOUND_S) as sidecar:
        assert sidecar.counter("c").add() == 1
        relay.lose_answers = 2
        assert (sidecar.counter("c").add(), relay.lost) == (2, 2)


def test_more_threads_than_connections_or_request_numbers_all_finish(state: StateThread, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pilotfish.connections.CONNECTIONS_MAX", 2)
    monkeypatch.setattr("pilotfish.session.WINDOW_SHARE", 32)
    with Sidecar(state.address, timeout_s=BOUND_S) as sidecar, ThreadPoolExecutor(16) as threads:
        assert sorted(threads.map(lambda _: sidecar.counter("c").add(), range(200))) == list(range(1, 201))


def test_blocking_call_gives_up_on_a_hung_agent(state: StateThread) -> None:
    with LossyRelay(state.address) as relay, Sidecar(relay.address) as sidecar:
        relay.frozen = True
        with pytest.raises(Unavailable, match="no response"):
            sidecar.kv.get("a", timeout_s=0.05)


FORKS_WITHOUT_HOOKS = """
import ctypes, os, sys
from pilotfish import Sidecar
sidecar = Sidecar(sys.argv[1], timeout_s=10)
sidecar.kv.get("settings")
child = ctypes.PyDLL(None).fork()
if child:
    os.waitpid(child, 0)
events = []
sys.addaudithook(lambda event, _: events.append(event))
sidecar.kv.get("settings")
print("parent" if child else "child", events.count("socket.connect"), flush=True)
os._exit(0)
"""


def test_child_of_a_fork_without_hooks_opens_its_own_connection(state: StateThread) -> None:
    """uWSGI forks in this way."""
    command = [sys.executable, "-c", FORKS_WITHOUT_HOOKS, state.address]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout.startswith("child 1\nparent "), done.stderr


class Expired(BaseException):
    """Like `gevent.Timeout`."""


@pytest.mark.parametrize("take", [lambda lock: lock.acquire(), lambda lock: lock.__enter__()], ids=["acquire", "with"])
def test_lock_granted_to_an_interrupted_caller_is_released(state: StateThread, monkeypatch: pytest.MonkeyPatch, take: Any) -> None:
    wait = _ThreadWaiter.wait

    def expire_when_done(waiter: _ThreadWaiter) -> None:
        wait(waiter)
        raise Expired

    with Sidecar(state.address) as sidecar:
        sidecar.status()
        lock = sidecar.lock("job", wait_s=BOUND_S)
        with monkeypatch.context() as patch:
            patch.setattr(_ThreadWaiter, "wait", expire_when_done)
            with pytest.raises(Expired):
                take(lock)
        with lock as held:
            held.check()


def claims(sidecar: Sidecar) -> list[Any]:
    """The leases of these tests' locks and barriers, without that of the session."""
    return [lease for lease in sidecar.leases.list() if lease.ttl_s == CLAIM_TTL_S]


@pytest.mark.parametrize("enter", ["enter", "__enter__"])
def test_barrier_that_an_interrupted_caller_has_entered_is_left(state: StateThread, monkeypatch: pytest.MonkeyPatch, enter: str) -> None:
    wait = _ThreadWaiter.wait

    def expire_when_done(waiter: _ThreadWaiter) -> None:
        wait(waiter)
        raise Expired

    with Sidecar(state.address) as sidecar:
        sidecar.status()
        with monkeypatch.context() as patch:
            patch.setattr(_ThreadWaiter, "wait", expire_when_done)
            with pytest.raises(Expired):
                getattr(sidecar.barrier("step", parties=1, ttl_s=CLAIM_TTL_S), enter)()
        wait_until(lambda: not claims(sidecar), "the lease to be revoked")


def test_threads_that_share_a_lock_object_keep_their_own_acquisitions(state: StateThread) -> None:
    with Sidecar(state.address) as sidecar, ThreadPoolExecutor(1) as other_thread:
        lock = sidecar.lock("job", ttl_s=CLAIM_TTL_S, wait_s=BOUND_S)
        first = lock.__enter__()
        entering = other_thread.submit(lock.__enter__)
        wait_until(lambda: len(claims(sidecar)) == 2, "the second thread to queue")
        sidecar._portal.run(first.lease.asynchronous.api.command("DELETE", f"/v1/leases/{first.lease.id}"))
        second = entering.result(BOUND_S)
        with pytest.raises(LockLost):
            lock.__exit__(None)
        assert lock.holder().token == second.token
        other_thread.submit(lock.__exit__, None).result(BOUND_S)
        assert lock.holder() is None


def test_threads_can_share_a_barrier_object(state: StateThread) -> None:
    def take_part(barrier: Any) -> int:
        generation = barrier.enter()
        barrier.leave()
        return generation

    with Sidecar(state.address) as sidecar, ThreadPoolExecutor(3) as threads:
        barrier = sidecar.barrier("step", parties=3, ttl_s=CLAIM_TTL_S, wait_s=BOUND_S)
        assert len(set(threads.map(take_part, [barrier] * 3))) == 1
        assert claims(sidecar) == []


def test_release_continues_if_its_caller_is_interrupted_at_once(state: StateThread, monkeypatch: pytest.MonkeyPatch) -> None:
    def expire(waiter: _ThreadWaiter) -> None:
        raise Expired

    with Sidecar(state.address) as sidecar:
        held = sidecar.lock("job").acquire()
        is_interrupted = threading.Event()
        sidecar._portal._running().loop.call_soon_threadsafe(is_interrupted.wait, BOUND_S)
        with monkeypatch.context() as patch:
            patch.setattr(_ThreadWaiter, "wait", expire)
            with pytest.raises(Expired):
                held.release()
        is_interrupted.set()
        wait_until(lambda: sidecar.lock("job").holder() is None, "the release", BOUND_S)


@pytest.mark.parametrize(("step", "is_done"), [("begin", True), ("end", False)])
def test_interrupted_write_does_not_block_later_ones(state: StateThread, monkeypatch: pytest.MonkeyPatch, step: str, is_done: bool) -> None:
    original = getattr(SessionNumbers, step)
    interrupted: list[SessionNumbers] = []

    def expire_once(numbers: SessionNumbers, *arguments: object) -> Any:
        if interrupted:
            return original(numbers, *arguments)
        interrupted.append(numbers)
        if is_done:
            original(numbers, *arguments)
        raise Expired

    with Sidecar(state.address) as sidecar:
        monkeypatch.setattr(SessionNumbers, step, expire_once)
        with pytest.raises(Expired):
            sidecar.kv.put("a", "1")
        sidecar.kv.put("a", "2")
        assert interrupted[0].acked == 2


ASYNC_FORKS_WITHOUT_HOOKS = """
import asyncio, ctypes, os, sys
from pilotfish import AsyncSidecar
sidecar = AsyncSidecar(sys.argv[1], timeout_s=10)
run = asyncio.new_event_loop().run_until_complete
run(sidecar.counter("c").add())
child = ctypes.PyDLL(None).fork()
if child:
    os.waitpid(child, 0)
print(run(sidecar.counter("c").add()), flush=True)
os._exit(0)
"""
GEVENT_THREAD_POOL = """
from gevent import get_hub, monkey
monkey.patch_all()
import sys
from pilotfish import Sidecar
with Sidecar(sys.argv[1]) as sidecar:
    for _ in range(5):
        sidecar.counter("c").add()
        total = get_hub().threadpool.spawn(sidecar.counter("c").add).get()
    print(total)
"""
EVENTLET_FIRST_CALLS = """
import eventlet
eventlet.monkey_patch()
import sys
from pilotfish import Sidecar
with Sidecar(sys.argv[1]) as sidecar:
    def add(_):
        with sidecar.lock("job"):
            return sidecar.counter("c").add()
    print(max(eventlet.GreenPool().imap(add, range(8))))
"""


@pytest.mark.parametrize(
    ("script", "output"),
    [(ASYNC_FORKS_WITHOUT_HOOKS, "2\n3\n"), (GEVENT_THREAD_POOL, "10\n"), (EVENTLET_FIRST_CALLS, "8\n")],
    ids=["async fork", "gevent thread pool", "eventlet's first calls"],
)
def test_every_write_counts(state: StateThread, script: str, output: str) -> None:
    done = subprocess.run([sys.executable, "-c", script, state.address], capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout == output, done.stderr


@pytest.mark.parametrize("others_stay", [True, False])
def test_barrier_is_left_although_a_response_is_lost(state: StateThread, monkeypatch: pytest.MonkeyPatch, others_stay: bool) -> None:
    plain = Api.plain

    async def leave_twice(api: Api, method: str, path: str, body: Any = None, *arguments: Any, **options: Any) -> Any:
        if path.endswith("/leave"):
            with suppress(WaitOver):
                await plain(api, method, path, {**body, "wait": "1ms"})
        return await plain(api, method, path, body, *arguments, **options)

    async def take_part() -> None:
        async with AsyncSidecar(state.address) as sidecar:
            first, second = sidecar.barrier("b", 2), sidecar.barrier("b", 2)
            await asyncio.gather(first.enter(), second.enter())
            if others_stay:
                monkeypatch.setattr("pilotfish.counters.LEAVE_WAIT_S", 0.2)
                with pytest.raises(WaitOver):
                    await first.leave()
            else:
                await asyncio.gather(first.leave(), second.leave())

    monkeypatch.setattr(Api, "plain", leave_twice)
    asyncio.run(take_part())
