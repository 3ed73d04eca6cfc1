"""SDK commands execute once, however their response is lost."""

import asyncio
from pathlib import Path

import pytest

from agent.consensus.machine.config import Limits
from pilotfish import (
    AgentUnreachable,
    AsyncSidecar,
    Full,
    OutcomeUnknown,
    Unavailable,
)
from tests.harness.state.sidecar import LossyRelay, StateThread, client, run
from tests.harness.wait import until


def test_lost_response_is_retried_and_executed_once(state: StateThread) -> None:
    async def test(lossy: LossyRelay) -> None:
        async with client(lossy) as sidecar:
            counter = sidecar.counter("hits")
            for number in range(1, 31):
                if number % 3 == 0:
                    lossy.lose_answers = number % 4 + 1
                elif number % 3 == 1:
                    lossy.lose_requests = 1
                assert await counter.add() == number
            assert lossy.lost > 15
            await counter.bump(5)
            assert await counter.get() == 35
            first = await sidecar.kv.put("a", "1", if_absent=True)
            lossy.lose_answers = 1
            second = await sidecar.kv.put("b", "1", if_absent=True)
            assert second.revision == first.revision + 1
            assert await counter.delete() == 35 and await counter.get() == 0

    with LossyRelay(state.address) as lossy:
        run(lambda: test(lossy))


def test_concurrent_commands_with_lost_responses(state: StateThread) -> None:
    async def test(lossy: LossyRelay) -> None:
        async with client(lossy, timeout_s=30) as sidecar:

            async def add(number: int) -> None:
                if number % 20 == 0:
                    lossy.lose_answers = 3
                await sidecar.counter(f"c{number % 5}").add()

            await asyncio.gather(*(add(number) for number in range(400)))
            values = [await sidecar.counter(f"c{number}").get() for number in range(5)]
            assert values == [80] * 5 and lossy.lost

    with LossyRelay(state.address) as lossy:
        run(lambda: test(lossy))


def test_only_calls_without_a_time_limit_fail_at_once_in_a_lasting_outage(state: StateThread) -> None:
    """The stand-in group still serves the requests that are willing to wait for it."""

    async def test() -> None:
        async with client(state) as default, client(state, timeout_s=30) as patient:
            for call in (default.kv.put("k", "1"), default.kv.get("k")):
                with pytest.raises(Unavailable, match="has had no leader") as refused:
                    await call
                assert "tried for" not in refused.value.detail
            await default.kv.put("k", "2", timeout_s=30)
            await patient.kv.put("k", "3")
            assert (await patient.kv.get("k")).version == 2

    state.service.has_lost_leader = True
    run(test)


def test_a_session_that_ended_is_opened_again(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as sidecar:
            await sidecar.kv.put("a", "1")
            state.do(lambda: state.service.pass_time(200))
            machine = state.service.machine
            assert machine is not None
            await until(lambda: state.do(lambda: len(machine.sessions.table)) <= 1, "the session to be gone")
            assert (await sidecar.kv.put("a", "2")).version == 2

    run(test)


def test_session_expiry_reports_an_unknown_outcome(state: StateThread) -> None:
    async def test(lossy: LossyRelay) -> None:
        async with client(lossy) as sidecar:
            await sidecar.kv.put("a", "1")
            lossy.lose_answers = 1
            lossy.on_loss = lambda: state.do(lambda: state.service.pass_time(300))
            with pytest.raises(OutcomeUnknown, match="may have been carried out"):
                await sidecar.counter("n").add()
            assert await sidecar.counter("n").add() == 2

    with LossyRelay(state.address) as lossy:
        run(lambda: test(lossy))


def test_a_group_without_a_leader_is_waited_for_and_then_unavailable(state: StateThread) -> None:
    async def test() -> None:
        async with client(state, timeout_s=0.5) as sidecar:
            await sidecar.kv.put("a", "1")
            state.service.refuse = "not_leader"
            with pytest.raises(Unavailable, match=r"no leader .*tried for 0.5 s"):
                await sidecar.kv.put("a", "2")
            with pytest.raises(Unavailable):
                await sidecar.kv.get("a")
            stale = await sidecar.kv.get("a", consistency="stale")
            assert stale is not None and stale.text == "1"
            waiting = asyncio.create_task(sidecar.kv.put("a", "3", timeout_s=20))
            await asyncio.sleep(0)
            state.service.refuse = ""
            assert (await waiting).version == 2

    run(test)


def test_timeout_is_unknown_for_commands_and_unavailable_for_reads(state: StateThread) -> None:
    async def test() -> None:
        async with client(state, timeout_s=0.4) as sidecar:
            await sidecar.kv.put("a", "1")
            state.do(state.service.hold)
            with pytest.raises(OutcomeUnknown):
                await sidecar.kv.put("a", "2")
            with pytest.raises(Unavailable):
                await sidecar.kv.get("a")
            state.do(state.service.release)

    run(test)


def test_unaccepted_command_times_out_without_effect(state: StateThread) -> None:
    """Without a quorum the agent reports `applied: no`, so the outcome is known."""

    async def test() -> None:
        async with client(state, timeout_s=0.3) as sidecar:
            await sidecar.kv.put("a", "1")
            state.service.refuse = "timeout"
            with pytest.raises(Unavailable, match="not accepted in time"):
                await sidecar.kv.put("a", "2")

    run(test)


def test_unreachable_agent_error_names_address_and_source(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test() -> None:
        async with AsyncSidecar(timeout_s=0.2) as sidecar:
            with pytest.raises(AgentUnreachable, match=r"127\.0\.0\.1:9.*\$PILOTFISH_API"):
                await sidecar.kv.get("a")
            with pytest.raises(AgentUnreachable):
                await sidecar.kv.put("a", "b")

    monkeypatch.setenv("PILOTFISH_API", "127.0.0.1:9")
    run(test)


def test_an_agent_that_comes_back_is_found_again(state: StateThread) -> None:
    async def test(lossy: LossyRelay) -> None:
        async with client(lossy, timeout_s=20) as sidecar:
            await sidecar.kv.put("a", "1")
            lossy.close()
            put = asyncio.create_task(sidecar.kv.put("a", "2"))
            await asyncio.sleep(0.05)
            lossy.open()
            assert (await put).version == 2

    with LossyRelay(state.address) as lossy:
        run(lambda: test(lossy))


def test_a_socket_file(tmp_path: Path) -> None:
    with StateThread(listen=f"unix:{tmp_path}/api.sock") as state:

        async def test() -> None:
            async with AsyncSidecar(state.address) as sidecar:
                await sidecar.kv.put("a", "1")
                assert (await sidecar.status())["ready"] is True

        run(test)


def test_new_client_empties_a_store_that_has_no_room_for_its_session() -> None:
    async def test(state: StateThread) -> None:
        async with client(state) as filler, client(state) as newcomer:
            for number in range(2):
                await filler.kv.put(f"k{number}", "", ttl_s=3600)
            with pytest.raises(Full):
                await newcomer.kv.put("more", "", ttl_s=3600)
            assert await newcomer.kv.delete_range("k") == 2

    with StateThread(Limits(leases=4)) as state:
        run(lambda: test(state))
