"""How a request reaches its name's home, and follows a move."""

import asyncio
from functools import partial
from unittest.mock import AsyncMock, Mock, PropertyMock, patch

import pytest

from agent.documents.keys import DocumentKey
from agent.documents.store import NotOwnerError
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.records import Home, Record, Stage
from agent.roleplay.cells.routing.residency import CellResidency
from agent.roleplay.cells.routing.router import Answer, Routed, Use
from tests.roleplay.sim.cells.world import about, first_layout_chats, outage, refusal


@pytest.fixture
def route(world):
    """Starts a request whose result is the cell that has served it. With a payload, it is slow in `eu`, and can fail there."""

    async def serve(cell, payload, wait_s):
        if cell == "eu":
            await asyncio.sleep(wait_s or 0.2 * bool(payload))
            if payload == b"fail":
                raise outage("not_found", 404)
        return cell.encode()

    def route(agent, name, use=Use.READ, timeout_s=5.0, **fields):
        return world.loop.create_task(agent.router.run(Routed(name, use, timeout_s, "probe", **fields)))

    for name, agent in world.agents.items():
        agent.router.handlers["probe"] = partial(serve, name)
    return route


def set_home(name, home, *agents):
    for agent in agents:
        agent.set_record(name, Record(home))


@pytest.mark.parametrize(("elapsed_s", "wait_s", "timeout_s"), [(2, 1, 10), (3, 0, 10), (7, 0, 6)])
def test_a_request_uses_up_its_wait_before_its_timeout(elapsed_s, wait_s, timeout_s):
    assert Routed("ann", Use.READ, 10, wait_s=3).after(elapsed_s) == Routed("ann", Use.READ, timeout_s, wait_s=wait_s)


def test_uses_keep_the_numbers_that_the_last_release_sends():
    assert list(map(Use, range(4))) == [Use.READ, Use.WATCH, Use.WRITE, Use.AT_HOME]


def test_only_a_write_or_a_placement_gives_a_name_a_home(world, route, ap, eu, us):
    assert world.run(route(us, "ann")) == Answer(None, b"us", False)
    assert world.run(us.router.run(Routed("ann", Use.READ, 5.0))) == Answer(None)
    assert world.run(route(us, "ann", Use.WATCH, near="ann")) == Answer(Home(0, "us"), b"us")
    assert world.timeouts("cells.claim") == [about(5)]
    assert world.run(route(eu, "inn", Use.WRITE, near="ann")).result == b"us"
    assert world.run(route(us, "bob", Use.WRITE, cell="ap")).result == b"ap"
    assert world.run(ap.router.run(Routed("ann", Use.READ, 5.0))) == Answer(Home(0, "us"))
    eu.reload(["eu"])
    assert [world.run(route(eu, "cy", use)).home for use in (Use.READ, Use.WRITE)] == [None, Home(0, "eu")]


def test_a_request_at_home_involves_no_other_cell_and_a_live_watch_never_leaves(world, route, eu):
    for cell in ("ap", "eu", "us"):
        set_home(cell, Home(1, cell), eu)
    assert [eu.router.is_remote(Answer(Home(1, cell))) for cell in ("ap", "eu", "us")] == [True, False, True]
    assert {world.run(route(eu, "eu", use)).result for use in Use} == {b"eu"}
    assert {refusal(world.run, route(eu, name, Use.AT_HOME)).code for name in ("ap", "us", "new")} == {"held_watch"}
    assert world.sent == []


def test_another_cell_gives_up_before_its_caller(world, route, eu, us):
    set_home("ann", Home(0, "us"), eu, us)
    for timeout_s, remote_timeout_s in ((5.0, 4.7), (0.4, 0.2)):
        with patch.object(us.cell, "commit") as commit:
            world.run(route(eu, "ann", timeout_s=timeout_s, wait_s=3.0))
        commit.assert_not_called()
        (sent,) = world.sent
        assert sent.query.timeout_s == pytest.approx(remote_timeout_s)
        assert [sent.query.wait_s, *world.timeouts("cells.route")] == about([3, timeout_s + 3])


def test_a_former_home_names_the_next_one_and_the_caller_remembers_it(world, route, ap, eu, us):
    set_home("ann", Home(0, "ap"), eu)
    set_home("ann", Home(1, "us"), ap, us)
    assert world.run(route(eu, "ann")) == world.run(route(eu, "ann")) == Answer(Home(1, "us"), b"us")
    assert [(one.source, one.target) for one in world.sent] == [("eu", "ap"), ("eu", "us"), ("eu", "us")]


@pytest.mark.parametrize(("former", "present"), [("ap", "us"), ("us", "ap")])
def test_a_former_home_that_fails_does_not_hide_the_present_one(world, route, eu, former, present):
    for name in ("ann", "bob", "stayed"):
        set_home(name, Home(0, former), eu)
    for name in ("ann", "bob"):
        set_home(name, Home(1, present), world[present])
    for name, code in (("ann", "conflict"), ("ann", "too_large"), ("stayed", "storage_unavailable")):
        with world[former].failing("cells.route", code):
            assert refusal(world.run, route(eu, name)).code == code
    with world[former].failing("cells.route"):
        assert world.run(route(eu, "ann")).result == present.encode()
    world.cut_off.add(former)
    assert world.run(route(eu, "bob")).result == present.encode()
    assert refusal(world.run, route(eu, "stayed")).code == "cell_unavailable"


def test_only_writes_wait_and_only_while_a_name_is_frozen(world, route, eu, us):
    for stage in (Stage.COPYING, Stage.CANCELLING):
        eu.set_record("ann", Record(Home(0, "eu"), stage=stage))
        assert world.run(route(eu, "ann", Use.WRITE)).result == b"eu"
    eu.set_record("ann", Record(Home(0, "eu"), stage=Stage.FROZEN))
    assert {world.run(route(eu, "ann", use)).result for use in (Use.READ, Use.WATCH, Use.AT_HOME)} == {b"eu"}
    began = world.loop.time()
    error = refusal(world.run, route(eu, "ann", Use.WRITE, 2.5))
    assert (error.status, error.code, world.loop.time() - began, world.sent) == (503, "moving", about(2.5), [])
    write = route(eu, "ann", Use.WRITE)
    world.sleep(0.1)
    set_home("ann", Home(1, "us"), us, eu)
    assert world.run(write).result == b"us"


def test_a_request_waits_for_an_arrival_and_asks_after_two_seconds_whether_it_was_lost(world, route, eu, us):
    for name in ("ann", "lost"):
        set_home(name, Home(1, "us"), eu)
    us.set_record("ann", Record(Home(0, "eu"), stage=Stage.ARRIVED))
    arriving, lost = route(eu, "ann"), route(eu, "lost")
    world.sleep(1.8)
    assert not arriving.done()
    set_home("ann", Home(1, "us"), us)
    assert world.run(arriving).result == b"us"
    assert not lost.done()
    assert refusal(world.run, lost).code == "user_data_lost"
    assert world.timeouts("cells.record") == about([2.7, 2.7])
    assert len(world.take("cells.route")) == 2


def test_a_read_that_a_move_overtakes_runs_again_but_a_write_never_does(world, route, eu, us):
    def outcomes(home):
        set_home("ann", Home(0, "eu"), eu)
        requests = [route(eu, "ann", use, payload=b"slow") for use in (Use.READ, Use.WRITE, Use.AT_HOME)]
        requests += [route(eu, "ann", payload=b"fail"), route(eu, "ann", Use.WATCH, wait_s=0.5)]
        world.sleep(0.1)
        set_home("ann", home, us, eu)
        world.run(asyncio.wait(requests))
        return [one.exception().code if one.exception() else one.result().result for one in requests]

    eu.put("ann/a")
    serve = eu.router.handlers["probe"] = AsyncMock(side_effect=eu.router.handlers["probe"])
    assert outcomes(Home(0, "eu")) == [b"eu", b"eu", b"eu", "not_found", b"eu"]
    assert serve.call_count == 6, "without a move, only the watch starts again"
    assert outcomes(Home(1, "us")) == [b"us", b"eu", "held_watch", b"us", b"us"]
    assert [one.query.wait_s for one in world.take("cells.route")] == about([0.4, 0, 0])


def test_a_store_that_is_catching_up_serves_nothing(world, route, eu):
    began = world.loop.time()
    with patch.object(type(eu.service), "has_joined", PropertyMock(return_value=False)):
        assert refusal(world.run, route(eu, "ann", timeout_s=0.3)).code == "catching_up"
    assert world.loop.time() - began == about(0.3)


def test_a_restored_cell_asks_the_others_before_it_serves_a_name(world, eu):
    set_home("ann", Home(0, "eu"), eu)
    restored = world.start("eu", eu.backup(), is_restored=True)
    for use in Use:
        world.run(restored.router.run(Routed("ann", use, 3.0)))
        assert world.timeouts("cells.record") == about([] if use == Use.AT_HOME else [1.5, 1.5])


def test_the_store_accepts_writes_only_for_names_that_are_at_home_and_not_frozen(eu):
    key, residency = DocumentKey("notes", "ann/a"), eu.service.residency

    def accepts(replica, key=key):
        try:
            residency.check_write(replica, key)
        except NotOwnerError:
            return False
        return True

    assert eu.commit("ann", accepts)
    assert eu.commit("ann", partial(accepts, key=DocumentKey("persona-characters", "ann")))
    assert not eu.commit("ann", partial(residency.is_away, key=key))
    eu.put("ann/a")
    for cell, stage, is_accepted in [
        ("ap", Stage.ARRIVED, False),
        ("us", Stage.LEFT, False),
        ("eu", Stage.FROZEN, False),
        ("eu", Stage.COPYING, True),
        ("eu", Stage.CANCELLING, True),
    ]:
        eu.set_record("ann", Record(Home(0, cell), stage=stage))
        assert eu.commit("ann", accepts) == is_accepted
        assert eu.commit("ann", partial(residency.is_away, key=key)) == (cell != "eu")
    eu.set_record("ann", Record(Home(1, "us")))
    for chat in first_layout_chats("ann"):  # it has no moves
        unspread = DocumentKey("personas", chat)
        assert eu.commit(chat, partial(accepts, key=unspread))
        assert not eu.commit(chat, partial(residency.is_away, key=unspread))


def test_a_write_loads_the_record_of_its_name_together_with_its_document(world, eu):
    eu.say("ann/inn", "hello")
    store = eu.service.worker.engine.store
    world.run(eu.service.worker.submit(store.documents.clear))
    with patch.object(store.servers[0], "query", wraps=store.servers[0].query) as query:
        eu.say("ann/inn", "again")
    assert [call for call in query.call_args_list if records.COLLECTION in call.args] == []
    assert eu.texts("ann/inn") == ["hello", "again"]


def residency_of(cell):
    return CellResidency(cell, gathering=None, recovery=None)


@pytest.mark.parametrize(("timeout_s", "waited_s"), [(3.0, 1.5), (9.0, 2.0)])
def test_a_sessions_unknown_replica_counts_as_another_cells_only_after_a_wait_for_reports(timeout_s, waited_s):
    own, other, foreign = "a" * 12, "b" * 12, "c" * 12
    service = Mock(replicas=[Mock()], known_replica_ids=lambda: {own, other}, wait_for=AsyncMock(), refresh=AsyncMock())
    cell = Mock(service=service, now=lambda: 1000.0)

    def foreign_part(residency, *replicas):
        session = {f"{replica}01": 7 for replica in replicas}
        asyncio.run(residency.classify(session, 1000.0 + timeout_s))
        return residency.foreign_part(session)

    assert foreign_part(residency_of(cell), own) == foreign_part(residency_of(cell), own, other) == {}
    residency = residency_of(cell)
    assert foreign_part(residency, own, foreign) == foreign_part(residency, foreign) == {f"{foreign}01": 7}
    ((has_reports, until),) = [call.args for call in service.wait_for.call_args_list]
    cell.requests.status.unsynced.return_value = []
    assert (has_reports(), until) == (True, 1000.0 + waited_s)
    assert len(foreign_part(residency, foreign, "d" * 12)) == 2
    service.replicas[0].progress.replica = foreign
    assert foreign_part(residency, foreign) == {}
    with patch("agent.roleplay.cells.routing.residency.FOREIGN_MAX", 2):
        assert [len(foreign_part(residency, *(letter * 12 for letter in new))) for new in ("de", "def", "defg")] == [2, 3, 1]


def test_a_request_with_an_outdated_home_is_served_by_the_present_one(world, route, eu, us):
    set_home("ann", Home(0, "us"), eu)
    set_home("ann", Home(2, "us"), us)
    assert world.run(route(eu, "ann")) == Answer(Home(2, "us"), b"us")


def test_a_write_that_the_store_refuses_is_routed_again_until_its_deadline(world, route, eu):
    set_home("ann", Home(0, "eu"), eu)
    eu.router.handlers["probe"] = AsyncMock(side_effect=NotOwnerError)
    began = world.loop.time()
    assert refusal(world.run, route(eu, "ann", Use.WRITE, 0.5, wait_s=0.3)).status == 503
    assert 0.6 < world.loop.time() - began < 0.9
