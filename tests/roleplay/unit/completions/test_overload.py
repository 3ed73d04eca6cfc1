"""What an owner sheds under which load, and how the endpoint reports it."""

import asyncio
import socket
from collections import Counter
from contextlib import ExitStack, asynccontextmanager, nullcontext
from random import Random
from typing import NamedTuple
from unittest.mock import AsyncMock, Mock

import pytest
import uvloop
from msgspec.structs import replace

from agent.roleplay.chat import admission
from agent.roleplay.chat.admission import Admission, Shed
from agent.roleplay.chat.turns.begin import turn_away
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.roleplay.chat.turns.model import TurnRequest, TurnStart
from agent.runtime.api.errors import ApiError
from pilotfish.turns import Turn
from tests.harness.chat_clients.notation import payloads
from tests.harness.chat_clients.simulated_owner import simulated_owner
from tests.harness.chat_clients.virtual_time import in_virtual_time, now
from tests.roleplay.unit.completions.endpoint import HANG, OUTAGE, Endpoint, started
from tests.roleplay.unit.search.test_owner_search import is_indexed, load, quoted

TURNED_AWAY = TurnStart(unstored_reason="overloaded", shed="storage")


class Ended(NamedTuple):
    user: str
    shed: Shed
    elapsed_s: float


class Core:
    """Begins 25 turns a second, or 40 without recall."""

    def __init__(self, latency_s=0.0):
        self.admission = Admission(lambda: self._work_s - max(self._free_at - now(), 0))
        self._work_s = self._free_at = 0.0
        self._latency_s = latency_s
        self._random = Random(1)

    async def turn(self, user, delay_s=0):
        await asyncio.sleep(delay_s)
        began = now()
        async with self.admission.turn(user, 3.0) as shed:
            if shed is not Shed.STORAGE:
                cost_s = 0.025 if shed is Shed.RECALL else 0.04
                self._work_s += cost_s
                self._free_at = max(self._free_at, now()) + cost_s
                await asyncio.sleep(self._free_at - now() + self._latency_s)
        return Ended(user, shed, now() - began)

    async def play(self, rate, seconds, user=""):
        delays = sorted(self._random.uniform(0, seconds) for _ in range(int(rate * seconds)))
        return await asyncio.gather(*(self.turn(user or str(delay_s), delay_s) for delay_s in delays))


def sheds(turns):
    return Counter(turn.shed for turn in turns)


@pytest.mark.parametrize(("rate", "seconds", "latency_s"), [(22, 60, 0), (18, 30, 1.0), (50, 2, 0), (600, 0.1, 0), (1000, 0.1, 0)])
@in_virtual_time
async def test_nothing_is_shed_below_capacity_or_in_a_burst(rate, seconds, latency_s):
    core = Core(latency_s)
    await asyncio.gather(core.play(rate, seconds), core.play(1, 10))
    assert not any(core.admission.shed_turns.values())


@pytest.mark.parametrize("size", [300, 1500])
@in_virtual_time
async def test_a_long_burst_is_stored_until_its_deadlines(size):
    counts = sheds(await Core().play(size * 10, 0.1))
    assert size - counts[Shed.STORAGE] >= 75


@pytest.mark.parametrize(("waited_s", "requests"), [(1.2, 1), (3.0, 2)])
@in_virtual_time
async def test_a_turn_that_a_burst_has_turned_away_queues_once_more(waited_s, requests):
    async def route_slowly(handler, *arguments):
        await asyncio.sleep(waited_s if handler == "turns.begin" else 0)
        return await route(handler, *arguments)

    endpoint = Endpoint()
    route, endpoint.api._routes = endpoint.api._routes, route_slowly
    endpoint.results["turns.begin"] = TURNED_AWAY
    assert (await endpoint.send()).status == 200
    assert len(endpoint.calls["turns.begin"]) == requests


@pytest.mark.parametrize("result", [TURNED_AWAY, HANG, OUTAGE])
@pytest.mark.parametrize(
    ("script", "headers", "status"),
    [
        ("u1", {"Pilotfish-Chat": "inn"}, 429),
        ("s1 a1 u2", {"Pilotfish-Chat": "inn"}, 429),
        ("u1 a1 u2", {"Pilotfish-Chat": "inn"}, 200),
        ("u1", {"Pilotfish-Chat": "inn", "Pilotfish-Store": "false"}, 200),
        ("u1", {"X-OpenWebUI-Chat-Id": "inn"}, 200),
        ("u1", {}, 200),
    ],
)
@in_virtual_time
async def test_a_turn_that_no_later_request_would_store_is_refused(result, script, headers, status):
    endpoint = Endpoint()
    endpoint.results["turns.begin"] = result
    assert (await endpoint.send(script, headers)).status == status
    assert len(endpoint.model.bodies) == (status == 200)


@in_virtual_time
async def test_clients_that_await_their_turns_cause_no_shedding():
    async def client(user):
        return {(await core.turn(user)).shed for _ in range(8)}

    core = Core()
    assert await asyncio.gather(*map(client, range(50))) == [{Shed.NOTHING}] * 50


@in_virtual_time
async def test_storage_is_kept_if_shedding_recall_is_enough():
    counts = sheds((await Core().play(33, 40))[500:])
    assert counts[Shed.RECALL] and counts[Shed.BACKGROUND] and not counts[Shed.STORAGE]


@in_virtual_time
async def test_at_twice_its_capacity_an_owner_stays_useful_and_then_recovers():
    core = Core()
    turns = await core.play(50, 30)
    counts = sheds(turns)
    assert 0 < counts[Shed.STORAGE] < len(turns) / 4
    assert core.admission.shed_turns == {shed: counts[shed] for shed in Shed if shed}
    assert max(turn.elapsed_s for turn in turns) < 2
    await asyncio.sleep(admission.RECOVERY_S)
    assert set(sheds(await core.play(15, 5))) == {Shed.NOTHING}


@pytest.mark.parametrize("waiting_max", [30, 1024])
@in_virtual_time
async def test_a_flood_costs_only_its_user(monkeypatch, waiting_max):
    monkeypatch.setattr(admission, "WAITING_MAX", waiting_max)
    core = Core()
    flood, others = await asyncio.gather(core.play(200, 10, "flood"), core.play(10, 10))
    assert sheds(flood)[Shed.STORAGE] > len(flood) / 2
    assert set(sheds(others)) <= {Shed.NOTHING, Shed.BACKGROUND}
    assert max(turn.elapsed_s for turn in others) < 1


@pytest.mark.parametrize("user", ["", "flood"])
@in_virtual_time
async def test_a_burst_that_cannot_end_in_time_is_shed_instead_of_timing_out(user):
    core = Core()
    burst, others = await asyncio.gather(core.play(3000, 0.1, user), core.play(2, 10))
    assert sheds(burst)[Shed.NOTHING] > 60
    assert max(turn.elapsed_s for turn in burst + others) < 4


@in_virtual_time
async def test_one_users_slow_turns_leave_places_for_the_others():
    async def hang():
        async with core.admission.turn("flood", 3.0):
            await asyncio.sleep(2)

    core = Core()
    others, *_ = await asyncio.gather(core.play(5, 3), *(hang() for _ in range(200)))
    assert max(turn.elapsed_s for turn in others) < 0.2


@pytest.mark.parametrize(("paced_max", "longest_s"), [(512, 2), (5, 0.5)])
@in_virtual_time
async def test_a_floods_unstored_turns_reach_the_model_slowly(monkeypatch, paced_max, longest_s):
    async def answered_after_s(user):
        began = now()
        assert (await endpoint.send(user=user)).status == 200
        return now() - began

    monkeypatch.setattr("agent.roleplay.chat.completions.api.PACED_TURNS_MAX", paced_max)
    endpoint = Endpoint()
    endpoint.results["turns.begin"] = TURNED_AWAY
    *flood, other = await asyncio.gather(*map(answered_after_s, ["flood"] * 21 + ["bo"]))
    assert (min(flood), max(flood), other) == pytest.approx((0, longest_s, 0), abs=0.09)


@pytest.mark.parametrize("said", [{"question": "Which wolf?"}, {"messages": payloads("u(Which wolf?)")}])
@in_virtual_time
async def test_a_stored_turn_does_not_time_out_while_its_recall_hangs(tmp_path, said):
    @asynccontextmanager
    async def admit_late(user, wait_s):
        await asyncio.sleep(wait_s)
        yield Shed.NOTHING

    caller_waits_s = 600 if "question" in said else 480
    async with simulated_owner(tmp_path, Mock(meaning_of=lambda _: asyncio.Event().wait())) as owner:
        owner.admission.turn = admit_late
        async with asyncio.timeout(caller_waits_s):
            start = await owner.call("turns.begin", {"user": "ann", "bytes": 999, **said})
        assert start["reply"] and (start["shed"], start["unstored_reason"]) == ("recall", "")


@in_virtual_time
async def test_the_queue_is_bounded_and_cancelled_turns_free_their_places():
    core = Core()
    turns = [asyncio.create_task(core.turn("ann")) for _ in range(1100)]
    await asyncio.sleep(0.01)
    assert core.admission.waiting == 1024
    for turn in turns:
        turn.cancel()
    await asyncio.sleep(5)
    assert core.admission.waiting == 0
    assert (await core.turn("bo")).elapsed_s == pytest.approx(0.04, abs=0.005)


@pytest.mark.parametrize(("shed", "quotes", "stored"), [(Shed.BACKGROUND, 1, 2), (Shed.RECALL, 0, 2), (Shed.STORAGE, 0, 0)])
@pytest.mark.parametrize("said", [{"question": "Which wolf?"}, {"messages": payloads("u(Which wolf?)")}])
@in_virtual_time
async def test_a_turn_skips_what_it_reports(tmp_path, shed, quotes, stored, said):
    async with simulated_owner(tmp_path) as owner:
        await owner.say("A wolf bit me.")
        owner.admission.turn = lambda *_: nullcontext(shed)
        is_refused = "question" in said and not stored
        with pytest.raises(ApiError, match="too many turns") if is_refused else nullcontext():
            start = await owner.call("turns.begin", {"user": "ann", "conversation": "ann/new", "bytes": 999, **said})
            assert (start["shed"], len(start["context"]["passages"])) == (shed, quotes)
            assert start["unstored_reason"] == ("" if stored else "overloaded")
        assert len((await owner.call("conversations.history", conversation="ann/new"))["messages"]) == stored


@in_virtual_time
async def test_the_stored_index_waits_for_the_end_of_an_overload(tmp_path, monkeypatch):
    monkeypatch.setattr(Admission, "is_overloaded", lambda _: is_overloaded)
    async with simulated_owner(tmp_path) as owner:
        await owner.say("a")
        await load(owner)
        for is_overloaded, texts in ((True, [*map(str, range(40)), "wolf"]), (False, ["b"])):
            await owner.say(*texts)
            assert "wolf" in await quoted(owner, "wolf")
            assert await is_indexed(owner) is not is_overloaded


@pytest.mark.parametrize(("token", "issued_at"), [(b"token", None), (b"", 1.0)])
@in_virtual_time
async def test_a_revoked_token_is_refused_during_an_overload(token, issued_at):
    async def route(*_):
        raise ApiError(401, "token_revoked", "revoked")

    request = TurnRequest("ann", messages=payloads("u1"), api_key_issued_at=issued_at)
    with pytest.raises(ApiError, match="revoked"):
        await turn_away(PersonaCalls(route, "mira", token, 5.0), request)


@pytest.mark.parametrize("require_storage", [False, True])
@pytest.mark.parametrize(
    ("result", "shed", "is_lost"),
    [
        (started(), None, False),
        (replace(started(), shed="recall"), "recall", False),
        (TurnStart(unstored_reason="background"), None, False),
        (TURNED_AWAY, "storage", True),
        ({"unstored_reason": "timeout"}, None, True),
        (HANG, None, True),
        (OUTAGE, None, True),
    ],
)
@in_virtual_time
async def test_the_model_answers_unless_storage_is_required(require_storage, result, shed, is_lost):
    endpoint = Endpoint(require_storage=require_storage)
    endpoint.results["turns.begin"] = result
    response = await endpoint.send()
    expected = (429, "2", 0) if require_storage and is_lost else (200, None, 1)
    assert (response.status, response.headers.get("retry-after"), len(endpoint.model.bodies)) == expected
    assert response.headers.get("pilotfish-shed") == shed


@pytest.mark.parametrize(("fields", "shed"), [({"shed": "recall"}, "recall"), ({"shed": ""}, "")])
@in_virtual_time
async def test_the_sdk_reports_what_was_shed(fields, shed):
    context = {"lore": [], "memories": [], "passages": []}
    start = {"conversation": "ann/inn", "context": context, "dropped": [], "reply": {}, **fields}
    async with Turn(AsyncMock(return_value=start), lambda *_: AsyncMock()) as turn:
        assert turn.shed == shed


@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_UNIX])
def test_clients_that_may_be_refused_do_not_wait_in_the_kernel(tmp_path, monkeypatch, family):
    async def accepted_in_ten_iterations():
        is_unix = family == socket.AF_UNIX
        server = Endpoint(require_storage=True).server
        server.config = replace(server.config, listen="unix:api" if is_unix else "127.0.0.1:0")
        await server.start()
        address = "api" if is_unix else ("127.0.0.1", int(server.address.rpartition(":")[2]))
        with ExitStack() as clients:
            for _ in range(50):
                clients.enter_context(socket.socket(family)).connect(address)
            for _ in range(10):
                await asyncio.sleep(0)
            accepted = len(server.connections)
        await server.stop()
        return accepted

    monkeypatch.chdir(tmp_path)
    assert uvloop.run(accepted_in_ten_iterations()) > 10


@pytest.mark.parametrize(("turn_s", "waited_s"), [(None, 0.0), (0.02, 0.02), (1.0, admission.PAUSE_WAIT_S)])
@in_virtual_time
async def test_background_work_briefly_waits_for_a_turn_that_is_beginning(turn_s, waited_s):
    owner = Admission()

    async def begin_turn():
        if turn_s is not None:
            async with owner.turn("ann", 3.0):
                await asyncio.sleep(turn_s)

    turn = asyncio.create_task(begin_turn())
    await asyncio.sleep(0)
    began = now()
    await owner.wait_for_pause()
    assert now() - began == pytest.approx(waited_s, abs=0.001)
    await turn


@pytest.mark.parametrize("said", [{"question": "Which wolf?"}, {"messages": payloads("u(Which wolf?)")}])
@pytest.mark.parametrize(("waiting", "urgent_writes"), [(0, 1), (1, 0)])
@in_virtual_time
async def test_only_a_turns_opening_write_skips_the_tick_unless_turns_wait(tmp_path, said, waiting, urgent_writes):
    async with simulated_owner(tmp_path) as owner:
        submit = owner.service.worker.submit = Mock(wraps=owner.service.worker.submit)
        await owner.say("A wolf bit me.")
        owner.admission.turn = lambda *_: nullcontext(Shed.NOTHING)
        owner.admission.waiting = waiting
        await owner.call("turns.begin", {"user": "ann", "conversation": "ann/new", "bytes": 999, **said})
        assert sum(call.kwargs.get("is_urgent", False) for call in submit.call_args_list) == urgent_writes
