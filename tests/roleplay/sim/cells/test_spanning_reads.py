"""Requests that cover all cells, also while users move and cells fail."""

from contextlib import ExitStack
from unittest.mock import AsyncMock, patch

import pytest
from msgspec import json

from agent.documents.api.subjects import ErasurePart
from tests.roleplay.sim.cells.world import about

RECENT = "users/ann/conversations"
OF_PERSONA = "personas/mira/conversations?all_users=true"


def ids(page):
    return sorted(one["id"] for one in page.get("conversations") or page.get("documents", []))


@pytest.mark.parametrize("target", ["ap", "us"])
def test_the_second_copy_of_a_moving_user_is_never_shown(world, eu, target):
    def view(agent):
        return (
            [ids(agent.request("GET", path)) for path in (RECENT, OF_PERSONA, "subjects/ann", "documents/notes")],
            len(agent.request("GET", "users/ann/messages", query="hello")["matches"]),
            sorted(one["content"] for one in agent.request("POST", "personas/mira/recall", {"user": "ann", "lore": True})["memories"]),
        )

    eu.say("ann/1", "hello")
    eu.put("ann")
    eu.remember("fact", user="ann")
    eu.remember("lore", lore=True)
    expected = [["ann/1"], ["ann/1"], ["ann", "mira/conversations/ann/1", "mira/memories"], ["ann"]], 1, ["fact", "lore"]
    with world[target].pausing("cells.move.seal"):
        assert eu.move("ann", target, "0.1s")["stage"] == "frozen"
        assert view(eu) == expected
    assert eu.move("ann", target)["complete"]
    assert view(eu) == expected


def test_a_read_that_a_whole_move_overtakes_lacks_nothing(world, ap, eu, us):
    us.put("inn")
    eu.say("ann/1", "hello")
    with eu.pausing("cells.gather"):
        reads = [ap.begin("GET", path) for path in (RECENT, OF_PERSONA, "subjects/ann")]
        reads.append(ap.begin("GET", RECENT, within='{"personas": ["mira"], "group_chats": ["mira/inn"]}'))
        world.sleep(0.1)
        assert eu.move("ann", "us")["complete"]
    assert [ids(world.run(read)) for read in reads] == [["ann/1"], ["ann/1"], ["mira/conversations/ann/1"], ["ann/1"]]


def test_a_cell_reports_recent_departures_but_not_an_arrival_during_its_scan(world, ap, eu, us):
    ap.say("ann/1", "hello")
    eu.say("bob/1", "hello", "bob")
    ap.request("GET", OF_PERSONA, timeout="3s")
    query = world.take("cells.gather")[0].query
    assert [query.timeout_s, query.departures_s] == about([1.5, 3])
    operation, _ = eu.cell.forwarder.handler_of("cells.gather")
    with eu.pausing("conversations"):
        scan = world.loop.create_task(eu.cell.call_here(None, operation, query, world.loop.time() + 3))
        world.sleep(0.1)
        ap.move("ann", "eu")
    assert set(world.run(scan).homes) == {"bob"}
    world.sleep(0.1)
    assert set(eu.call("cells.gather", query).homes) == {"ann", "bob"}
    eu.move("ann", "ap")
    eu.move("bob", "us")
    assert {name: home.cell for name, home in eu.call("cells.gather", query).departures} == {"ann": "ap", "bob": "us"}
    us.move("bob", "eu")
    assert {name for name, _ in eu.call("cells.gather", query).departures} == {"ann"}
    world.sleep(3)
    assert eu.call("cells.gather", query).departures == set()


def test_a_token_involves_only_the_cells_of_its_user_and_group_chats(world, ap, eu, us):
    us.say("ann/1", "hello")
    ap.say("inn", "welcome", "mira")
    for chats, cells in (([], []), (["mira/inn"], ["ap"])):
        world.sent.clear()
        within = json.encode({"personas": ["mira"], "group_chats": chats})
        assert len(ids(us.request("GET", RECENT, within=within, timeout="3s"))) == 1 + len(chats)
        assert [(one.target, one.query.departures_s) for one in world.take("cells.gather")] == [(cell, 0) for cell in cells]
    assert world.timeouts("cells.find") == [about(0.75)]
    world.cut_off.add("eu")
    for chat in ("mira/abbey", "mira/zoo"):
        assert us.request("GET", RECENT, within=json.encode({"group_chats": [chat]}))["unreachable_cells"] == ["eu"]
    assert us.attempt("GET", "users/new/conversations").status == 503


def test_a_partial_result_never_passes_for_the_whole(world, ap, eu, us):
    us.say("ann/1", "hello")
    with ap.pausing("cells.gather"):
        recent = eu.request("GET", RECENT, timeout="1s")
    assert (ids(recent), recent["degraded"], recent["unreachable_cells"], recent.seconds) == (["ann/1"], True, ["ap"], about(0.5))
    world.cut_off.add("ap")
    export = eu.request("GET", "subjects/ann")
    assert (len(export["documents"]), export["complete"], export["pending"]) == (1, False, ["cell ap"])
    assert {eu.attempt("GET", path)["detail"] for path in (OF_PERSONA, "documents/notes")} == {"cell ap does not respond"}
    world.cut_off = {"us"}
    assert eu.attempt("GET", RECENT).status == 503


def test_another_cells_failure_is_named_but_a_refusal_stays_as_it_is(ap, eu, us):
    for agent, error, expected in [
        (ap, ("internal", 500), (503, "cell ap: injected")),
        (us, ("catching_up", 503), (503, "cell us: injected")),
        (us, ("refused", 499), (499, "injected")),
        (eu, ("internal", 500), (500, "injected")),
    ]:
        with agent.failing("cells.gather", *error):
            response = eu.attempt("GET", OF_PERSONA)
        assert (response.status, response["detail"]) == expected


def test_only_an_export_waits_for_another_cells_backup_region(eu, us):
    with patch.object(us.cell.requests.status, "unsynced_in_any", return_value=["us-backup"]):
        export = eu.request("GET", "subjects/ann", timeout="12s")
        assert (export["pending"], export.seconds) == (["cell us"], about(1.5))
        assert not any(eu.request("GET", path)["degraded"] for path in (RECENT, "personas/mira/relationships?all_users=true"))


def test_a_gathered_session_has_only_the_callers_cell(world, eu):
    for name, agent in world.agents.items():
        agent.request("POST", "personas/mira/relationships", {"user": name, "changes": {"trust": 0.5}})
    response = eu.request("GET", "personas/mira/relationships?all_users=true")
    assert list(response["relationships"]) == ["ap", "eu", "us"]
    assert [agent.service.state.id in response["session"] for agent in world.agents.values()] == [False, True, False]


def test_an_erasure_is_complete_only_when_every_cell_that_has_it_is_done(world, ap, eu, us):
    def status(**parts):
        with ExitStack() as stack:
            for name, agent in world.agents.items():
                stack.enter_context(agent.intercepting("erasure", AsyncMock(return_value=parts.get(name, ErasurePart(False, False, [])))))
            response = eu.attempt("GET", "subjects/ann/erasure")
        return response.get("complete"), sorted(response.get("pending", ()))

    done = ErasurePart(True, True, [])
    assert status(eu=done) == status(ap=done) == status(us=done) == (True, [])
    assert status(ap=ErasurePart(True, False, []), us=ErasurePart(True, True, ["backup"])) == (False, ["cell ap", "cell us"])
    assert status(eu=ErasurePart(True, True, ["backup"])) == (False, ["backup"])
    world.cut_off = {"ap", "us"}
    assert status(eu=done) == (False, ["cell ap", "cell us"])


def test_a_listing_fills_each_page_from_all_cells(world, eu):
    names = ["ap/1", "ap/2", "eu/1", "eu/2", "eu/3", "us/1", "us/2", "us/3"]
    for name in names:
        world[name[:2]].put(name)
    for limit, sizes in ((0, [1] * 8), (4, [4, 4]), (5, [5, 3]), (7, [7, 1]), (8, [8])):
        pages = [eu.request("GET", "documents/notes", limit=limit)]
        while pages[-1]["more"]:
            pages.append(eu.request("GET", "documents/notes", limit=limit, after=pages[-1]["cursor"]))
        assert [len(page["documents"]) for page in pages if page["documents"]] == sizes
        assert sorted(name for page in pages for name in ids(page)) == names
    assert {one.query.parameters["wait"] for one in world.take("cells.list")} == {b"0.000s"}
    assert pages[0].keys().isdisjoint({"restarted", "writes_lost"})
    assert all(agent.service.state.id in pages[0]["session"] for agent in world.agents.values())
    of_ap, of_eu, of_us = pages[-1]["cursor"].split("~")
    assert ids(eu.request("GET", "documents/notes", after=of_eu.removeprefix("eu:"))) == names[:2] + names[5:]
    restarted = eu.request("GET", "documents/notes", after=f"{of_ap}~{of_eu}~us:lost-replica.7")
    assert (ids(restarted), restarted["restarted"]) == (names, True)
    eu.request("DELETE", "documents/notes/ap/1")
    for after, is_listed in (("", False), (of_us, True)):
        assert ("ap/1" in ids(eu.request("GET", "documents/notes", after=after, skip_deleted="true"))) == is_listed


def test_a_watch_of_a_collection_ends_with_a_write_in_any_cell(world, eu, us):
    idle = eu.request("GET", "documents/notes", wait="0.5s", timeout="3s")
    assert (ids(idle), idle["more"], idle.seconds) == ([], False, about(0.5))
    assert world.timeouts("cells.list")[:6] == about([3, 3, 3.5, 3.5, 3, 3])
    watch = eu.begin("GET", "documents/notes", after=idle["cursor"], wait="5s")
    world.sleep(0.2)
    us.put("ann")
    assert (ids(world.run(watch)), watch.result().seconds) == (["ann"], about(0.2))


def test_a_page_has_100_documents_by_default_and_reads_again_only_what_does_not_fit(world, ap, eu, us):
    ap.put("bob")
    for number in range(100):
        if number == 99:
            assert len(eu.request("GET", "documents/notes")["documents"]) == 100
            assert len(world.take("cells.list")) == 2
        us.write_unrouted(f"ann/{number}")
    page = eu.request("GET", "documents/notes")
    assert (len(page["documents"]), page["more"], "bob" in ids(page)) == (100, True, True)


def test_a_token_finds_a_user_whom_her_former_home_no_longer_knows(world, ap, eu, us):
    before_sign_up = ap.backup()
    ap.say("ann/1", "hello")
    assert us.texts("ann/1") == ["hello"]
    assert ap.move("ann", "eu")["complete"]
    world.start("ap", before_sign_up, is_restored=True)
    page = us.request("GET", RECENT, within=json.encode({"personas": ["mira"]}))
    assert len(ids(page)) == 1
    assert not page.get("degraded")
