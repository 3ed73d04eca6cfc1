"""SDK locks, elections and barriers: holding, waiting and loss notification."""

import asyncio
import time
from typing import Any

import pytest

from pilotfish import (
    AsyncSidecar,
    LeaseLost,
    Locked,
    LockLost,
    NotOwner,
    SidecarError,
    WaitOver,
)
from tests.harness.state.sidecar import LossyRelay, StateThread, client, run, waited_for
from tests.harness.state.threaded_api import state_rig
from tests.harness.wait import BOUND_S, until


def test_a_lock_passes_from_one_to_the_next_with_greater_tokens(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as one, client(state) as two:
            order: list[str] = []
            tokens: list[int] = []

            async def work(sidecar: AsyncSidecar, name: str) -> None:
                async with sidecar.lock("job") as held:
                    order.append(name)
                    tokens.append(held.token)
                    held.check()
                    await asyncio.sleep(0.01)
                    order.append(name)

            await asyncio.gather(work(one, "a"), work(two, "b"), work(one, "c"))
            assert sorted(order[::2]) == ["a", "b", "c"] and order[::2] == order[1::2]
            assert tokens == sorted(set(tokens))
            assert await one.lock("job").holder() is None

    run(test)


def test_a_held_lock_is_refused_at_once_or_after_the_wait(state: StateThread) -> None:
    async def test() -> None:
        async with client(state, owner="first") as one, client(state, owner="second") as two:
            async with one.lock("job") as held:
                for wait_s in (0, 0.1):
                    with pytest.raises(Locked) as refused:
                        async with two.lock("job", wait_s=wait_s):
                            raise AssertionError("two hold it")
                    assert refused.value.holder is not None
                    assert (refused.value.holder.owner, refused.value.holder.token) == ("first", held.token)
                holder = await two.lock("job").holder()
                assert holder is not None and holder.owner == "first"
            with pytest.raises(LockLost):
                held.check()
            async with two.lock("job", wait_s=0) as second:
                assert second.token > held.token
            machine = state.service.machine
            assert machine is not None
            await until(lambda: not any(lease.ttl_ms == 10_000 for lease in list(machine.leases.table.values())), "no lease left behind")

    run(test)


def test_cancellation_at_any_await_releases_the_lock(state: StateThread) -> None:
    """anyio's cancel scopes do this, and so does Starlette when a client disconnects mid-stream."""

    async def test(lossy: LossyRelay) -> None:
        async with client(lossy) as one, client(state) as two:

            async def answer() -> None:
                async with one.lock("turn"):
                    held.set()
                    await asyncio.sleep(BOUND_S)

            held = asyncio.Event()
            turn = asyncio.create_task(answer())
            await held.wait()
            lossy.lose_requests = 1
            while not turn.done():
                turn.cancel()
                await asyncio.sleep(0)
            async with two.lock("turn", wait_s=5):  # its lease would last for ten
                assert lossy.lost == 1

    with LossyRelay(state.address) as lossy:
        run(lambda: test(lossy))


def test_lock_loss_is_reported(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as sidecar:
            told: list[str] = []

            async def rely() -> None:
                async with sidecar.lock("job", ttl_s=1.5) as held:
                    held.on_lost(lambda: told.append("lost"))
                    state.do(lambda: state.service.pass_time(100))
                    await asyncio.wait_for(held.lost.wait(), BOUND_S)
                    with pytest.raises(LockLost):
                        held.check()

            with pytest.raises(LockLost, match="'job' was lost"):
                await rely()
            assert told == ["lost"]

    run(test)


def test_lock_is_lost_when_renewal_fails(state: StateThread) -> None:
    async def test(lossy: LossyRelay) -> None:
        async with client(lossy, timeout_s=1) as sidecar:

            async def rely() -> None:
                async with sidecar.lock("job", ttl_s=1.0) as held:
                    lossy.close()
                    await asyncio.wait_for(held.lost.wait(), BOUND_S)
                    raise KeyError

            with pytest.raises(KeyError):
                await rely()

    with LossyRelay(state.address) as lossy:
        run(lambda: test(lossy))


def test_lock_is_lost_in_time_when_the_agent_hangs(state: StateThread) -> None:
    async def test(lossy: LossyRelay) -> None:
        async with client(lossy) as sidecar:
            held = await sidecar.lock("job", ttl_s=1.2).acquire()
            lossy.frozen = True
            await asyncio.wait_for(held.lost.wait(), BOUND_S)
            assert held.lease.left_s == 0.0
            with pytest.raises(LockLost):
                held.check()
            lossy.frozen = False
            lossy.cut()

    with LossyRelay(state.address) as lossy:
        run(lambda: test(lossy))


def test_close_releases_ownership_and_reports_it(state: StateThread) -> None:
    async def test() -> None:
        sidecar = client(state)
        held = await sidecar.lock("job", ttl_s=60).acquire()
        lease = await sidecar.leases.grant(60)
        lease.keep_alive()
        await sidecar.close()
        with pytest.raises(LockLost):
            held.check()
        with pytest.raises(SidecarError, match="closed: create a new one"):
            await sidecar.kv.get("a")
        await sidecar.close()
        async with client(state) as other:
            async with other.lock("job", wait_s=0):
                pass
            assert await other.leases.get(lease.id) is None
        machine = state.service.machine
        assert machine is not None and not [lease for lease in machine.leases.table.values() if lease.ttl_ms == 60_000]

    run(test)


def test_a_lock_is_kept_for_longer_than_its_time_to_live(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as one, client(state) as two, one.lock("job", ttl_s=3) as held:
            with pytest.raises(Locked):
                await two.lock("job", wait_s=4.5).acquire()
            held.check()

    run(test)


def test_lost_acquire_response_leaves_no_stale_claim(state: StateThread) -> None:
    async def test(lossy: LossyRelay) -> None:
        async with client(lossy) as sidecar, client(state) as other:
            for number in range(8):
                lossy.lose_answers = 1 + number % 3
                async with sidecar.lock("job", wait_s=10) as held:
                    held.check()
            lossy.lose_answers = 0
            async with other.lock("job", wait_s=5):
                waiting = asyncio.create_task(sidecar.lock("job").acquire())
                await until(lambda: waited_for(state), "the claim to stand in the queue")
                lossy.cut()
            held = await asyncio.wait_for(waiting, BOUND_S)
            held.check()
            await held.release()
            async with other.lock("job", wait_s=5):
                pass

    with LossyRelay(state.address) as lossy:
        run(lambda: test(lossy))


def test_a_cancelled_wait_leaves_the_queue(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as one, client(state) as two, one.lock("job"):
            waiting = asyncio.create_task(two.lock("job").acquire())
            await until(lambda: waited_for(state), "the claim to stand in the queue")
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting
            await until(lambda: not waited_for(state), "the queue to be empty")

    run(test)


def test_an_election_has_one_leader_whom_all_see(state: StateThread) -> None:
    async def test() -> None:
        async with client(state, owner="one") as one, client(state, owner="two") as two:
            seen: list[Any] = []

            async def observe() -> None:
                async for leader in two.election("job").observe():
                    seen.append(leader and (leader.owner, leader.value))

            observing = asyncio.create_task(observe())
            await until(lambda: seen == [None], "nobody to lead")
            first = await one.election("job").campaign("10.0.0.1:80")
            standing = asyncio.create_task(two.election("job").campaign("10.0.0.2:80"))
            with pytest.raises(Locked):
                await two.election("job").campaign("x", wait_s=0.05)
            await until(lambda: ("one", "10.0.0.1:80") in seen, "the leader to be seen")
            await first.proclaim("10.0.0.1:81")
            await until(lambda: ("one", "10.0.0.1:81") in seen, "the proclamation to be seen")
            await first.release()
            second = await asyncio.wait_for(standing, BOUND_S)
            assert second.token > first.token
            leader = await one.election("job").leader()
            assert leader is not None and (leader.owner, leader.value, leader.token) == ("two", "10.0.0.2:80", second.token)
            with pytest.raises(LockLost):
                await first.proclaim("late")
            await second.release()
            await until(lambda: seen[-1] is None, "nobody to lead again")
            observing.cancel()

    run(test)


def test_a_barrier_lets_all_in_and_out_together(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as sidecar:
            inside = 0
            greatest: list[int] = []

            async def work() -> None:
                nonlocal inside
                async with sidecar.barrier("step", 3):
                    inside += 1
                    await until(lambda: inside == 3, "all to be within")
                    greatest.append(inside)

            await asyncio.gather(work(), work(), work())
            assert greatest == [3, 3, 3]
            with pytest.raises(WaitOver):
                await sidecar.barrier("step", 3, wait_s=0.1).enter()

    run(test)


def test_proclaim_fails_after_leadership_loss(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as sidecar:
            leadership = await sidecar.election("job").campaign("a")
            machine = state.service.machine
            assert machine is not None
            await sidecar._api.command("DELETE", "/v1/elections/job", {"lease": str(leadership.lease.id), "owner": sidecar._owner})
            with pytest.raises((LockLost, NotOwner)):
                await leadership.proclaim("b")

    run(test)


def test_non_replica_reports_leaders_and_holders() -> None:
    with state_rig() as rig:

        async def test() -> None:
            async with AsyncSidecar("{}:{}".format(*rig.through_remote().place)) as sidecar:
                seen = sidecar.election("boss").observe()
                assert await asyncio.wait_for(anext(seen), BOUND_S) is None
                async with await sidecar.election("boss").campaign("me") as leadership:
                    leader = await asyncio.wait_for(anext(seen), BOUND_S)
                    assert leader is not None and (leader.value, leader.token) == ("me", leadership.token)
                    with pytest.raises(Locked) as refused:
                        await sidecar.election("boss").campaign("another", wait_s=0.1)
                    assert refused.value.holder == leader

        run(test)


def test_failing_loss_callback_does_not_block_others(state: StateThread) -> None:
    async def test() -> None:
        heard: list[Any] = []
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: heard.append(context["exception"]))
        async with client(state) as sidecar:
            held = await sidecar.lock("job").acquire()
            held.on_lost(lambda: 1 // 0)
            held.on_lost(lambda: heard.append("told"))
            held.lease.lose()
            assert isinstance(heard[0], ZeroDivisionError) and heard[1] == "told"

    run(test)


def test_waiters_do_not_starve_holders_of_connections(state: StateThread, monkeypatch: pytest.MonkeyPatch) -> None:
    """Waiters that used up all connections would block lease renewal, and locks would be lost."""
    monkeypatch.setattr("pilotfish.connections.CONNECTIONS_MAX", 2)

    async def test() -> None:
        async with client(state) as sidecar, sidecar.lock("job") as held:
            waiting = [asyncio.create_task(sidecar.lock("job").acquire()) for _ in range(4)]
            await until(lambda: waited_for(state), "somebody to wait")
            watches = [sidecar.kv.watch(f"{number}") for number in range(4)]
            for watch in watches:
                await asyncio.wait_for(watch.open(), BOUND_S)
            await held.lease.keep_once()
            await held.release()
            for task in asyncio.as_completed(waiting):
                await (await task).release()
            for watch in watches:
                await watch.close()

    run(test)


@pytest.mark.parametrize("kind", ["lock", "election"])
def test_waiter_that_gave_up_its_lease_enters_with_a_new_one(state: StateThread, kind: str) -> None:
    """While the group stands still, its lease clock does too, so it would grant the waiter's old claim."""

    def claim(sidecar: AsyncSidecar, ttl_s: float) -> Any:
        return sidecar.lock("job", ttl_s=ttl_s).acquire() if kind == "lock" else sidecar.election("job", ttl_s=ttl_s).campaign()

    def waiters() -> list[int]:
        table = getattr(state.service.machine, f"{kind}s").table
        return state.do(lambda: [lease for lock in table.values() for lease, _ in lock.waiting])

    async def test() -> None:
        async with client(state) as sidecar:
            first = await claim(sidecar, BOUND_S)
            waiting = asyncio.create_task(claim(sidecar, 1.0))
            await until(waiters, "the waiter")
            state.do(state.service.hold)
            given_up = waiters()
            await until(lambda: not state.do(lambda: len(state.api.waits)), "the waiter to give up")
            state.do(state.service.release)
            await first.release()
            second = await waiting
            assert second.lease.id not in given_up
            await second.release()

    run(test)


@pytest.mark.parametrize("kind", ["lock", "election", "barrier", "lease"])
def test_block_that_outlasted_its_lease_without_yielding_raises(state: StateThread, kind: str) -> None:
    async def test() -> None:
        async with client(state) as sidecar:
            if kind in ("lock", "barrier"):
                block: Any = sidecar.lock("job", ttl_s=0.5) if kind == "lock" else sidecar.barrier("job", 1, ttl_s=0.5)
            else:
                block = await (sidecar.leases.grant(0.5) if kind == "lease" else sidecar.election("job", ttl_s=0.5).campaign())
            with pytest.raises(LeaseLost):
                async with block:
                    time.sleep(0.6)  # noqa: ASYNC251 - the blocked loop is the subject

    run(test)


def test_block_whose_lease_was_revoked_since_the_last_renewal_raises(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as sidecar:
            with pytest.raises(LockLost):
                async with sidecar.lock("job", ttl_s=3600) as held:
                    await sidecar.leases.api.plain("DELETE", f"/v1/leases/{held.lease.id}")

    run(test)
