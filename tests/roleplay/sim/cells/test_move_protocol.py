"""A move's steps at its source and its target, with failures, restarts and repeated messages."""

import asyncio
import time
from unittest.mock import patch

import pytest

from agent.core.clocks.hybrid import COUNTER_BITS
from agent.documents.consistency.registers import LevelUnavailable
from agent.documents.crdt.entries import Entry, Kind
from agent.documents.keys import DocumentKey
from agent.documents.store import NotOwnerError
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.records import Home, Record, Stage
from agent.roleplay.cells.moves import recent, source
from agent.roleplay.cells.moves.parcels import Parcel
from agent.roleplay.cells.moves.target import Attempt, Shipment
from agent.roleplay.scenes.records import COLLECTION as SCENES
from tests.roleplay.sim.cells.world import about, outage, refusal

NOTE = DocumentKey("notes", "ann")


def attempt(epoch=1, number=5, erased_at=0.0):
    return Attempt("ann", Home(epoch, "ap", erased_at), number)


def entry(text, written_at, subject=""):
    stamp = round(written_at * 1000) << COUNTER_BITS
    return Entry(("origin", 1, 0), Kind.REGISTER, (text,), "", b"true", stamp, stamp, subject)


def shipment(number, *entries, of=None, **erasures):
    return Shipment(of or attempt(), number, [Parcel(NOTE, list(entries))] if entries else [], {"ann": 0.0, **erasures})


def test_each_move_raises_the_epoch_and_leaves_nothing_behind(world, eu):
    eu.put("ann", "secret")
    eu.remember("secret fact", user="ann", id="fact")
    eu.request("DELETE", "personas/mira/memories", id="fact")
    assert eu.move("ann", "eu") == {
        "cell": "eu",
        "source": "",
        "complete": True,
        "stage": "settled",
        "documents": 0,
        "copied": 0,
        "problem": "",
    }
    assert eu.record("ann").step == 0
    for epoch, (former, present) in enumerate([("eu", "us"), ("us", "ap"), ("ap", "eu")], 1):
        assert world[former].move("ann", present)["complete"]
        assert world[former].record("ann").home == world[present].record("ann").home == eu.record("ann").home == Home(epoch, present)
        assert world.holders("secret") == {present}
        assert (world[present].erased_at("ann"), world.take("cells.move.merge")) == (0, [])
        world.sent.clear()
        for other in world.agents.keys() - {present}:
            assert not world[former].move("ann", other)["complete"], "only the home starts a move"
        assert (world.sent, world[former].log) == ([], [])
    assert refusal(eu.call, "cells.move", ("unknown", "us", 0)).status == 503


@pytest.mark.parametrize(("step", "stage"), [("reset", "copying"), ("seal", "copying"), ("activate", "left")])
def test_a_failing_target_does_not_keep_a_user_frozen_and_the_move_finishes_by_itself(world, eu, us, step, stage):
    eu.put("ann")
    with us.failing(f"cells.move.{step}"):
        report = eu.move("ann", "us", "0.5s")
        assert (report["stage"], report["source"], report["complete"], report["problem"]) == (stage, "eu", False, "injected")
    assert len(world.take(f"cells.move.{step}")) == 2
    assert eu.log == ["cell_move_delayed"] * (2 if step == "seal" else 1)
    world.sleep(0.5)
    assert world.holders("hello") == {"us"}


@pytest.mark.parametrize(("step", "target"), [("install", "ap"), ("seal", "us")])
def test_a_cancelled_move_leaves_nothing_at_its_target(world, eu, step, target):
    eu.put("ann")
    with world[target].pausing(f"cells.move.{step}"):
        assert eu.move("ann", target, "0.1s")["stage"] == eu.move("ann", target, "0s")["stage"]
        assert eu.move("ann", "eu", "0s")["stage"] == "cancelling"
        assert eu.move("ann", target, "0s")["stage"] == "cancelling"
        eu.put("ann/later")
    assert eu.move("ann", "eu")["complete"]
    assert (world.holders("hello"), world[target].record("ann").stage) == ({"eu"}, Stage.SETTLED)


def test_a_move_to_a_removed_cell_ends(world, eu):
    eu.put("ann")
    world.cut_off.add("us")
    eu.move("ann", "us", "0.1s")
    eu.reload(["ap", "eu"])
    world.sleep(0.3)
    assert (eu.record("ann").home, eu.record("ann").stage) == (Home(0, "eu"), Stage.SETTLED)


@pytest.mark.parametrize("step", ["install", "seal", "activate"])
def test_only_the_home_region_resumes_a_move_after_a_crash(world, eu, us, step):
    eu.put("ann")
    with us.pausing(f"cells.move.{step}"):
        eu.move("ann", "us", "0.1s")
        world.start("eu", eu.backup(), region="eu-backup")
    world.sent.clear()
    world.tick(source, 0.1)
    assert (world.sent, eu.log) == ([], [])
    world.start("eu", eu.backup())
    world.tick(source, 0.1)
    assert world.holders("hello") == {"us"}
    assert us.get("ann") == "hello"


def test_a_source_sends_its_copy_again_if_the_target_has_lost_it(world, eu, us):
    empty = us.backup()
    eu.put("ann")
    with us.failing("cells.move.activate"):
        eu.move("ann", "us", "0.1s")
    restored = world.start("us", empty)
    assert eu.move("ann", "us")["complete"]
    assert restored.get("ann") == "hello"


def test_a_move_waits_for_the_backup_regions_of_both_cells(world, eu, us):
    async def sync(partition, deadline):
        assert world.until(deadline) > 1
        stages.append(tuple([(await records.load(agent.service, "ann")).stage.name for agent in (eu, us)]))

    stages = []
    eu.put("ann")
    with patch.object(eu.cell, "sync", sync), patch.object(us.cell, "sync", sync):
        eu.move("ann", "us")
    before = [("COPYING", "ARRIVING")] * 2
    assert stages == [*before, ("FROZEN", "ARRIVING"), ("FROZEN", "ARRIVED"), ("LEFT", "ARRIVED"), ("LEFT", "SETTLED")]


@pytest.mark.parametrize("cell", ["eu", "us"])
def test_a_backup_region_that_is_down_delays_a_move_but_never_freezes_its_user(world, eu, us, cell):
    async def time_out(partition, deadline):
        await asyncio.sleep(world.until(deadline))
        raise LevelUnavailable("cut off from its backup region")

    eu.put("ann")
    with patch.object(world[cell].cell.requests.consistency, "exchange", time_out):
        assert not eu.move("ann", "us")["complete"]
        assert eu.record("ann").stage == Stage.COPYING
        eu.put("ann", "meanwhile")
    assert eu.move("ann", "us", wait="30s")["complete"]
    assert us.get("ann") == "meanwhile"
    assert world.holders("meanwhile") == {"us"}


def test_an_owner_copies_four_users_at_a_time_and_remembers_the_latest_moves(world, eu, us, monkeypatch):
    monkeypatch.setattr(recent, "NAMES_MAX", 2)
    with us.pausing("cells.move.reset"):
        for name in "abcde":
            eu.put(name)
            eu.move(name, "us", "0.01s")
        assert len(world.take("cells.move.reset")) == 4
    world.sleep(0.2)
    for name in "abc":
        us.move(name, "eu")
    assert eu.call("cells.move.recent", (0.01, 10, [])) == recent.Moved(set(), {"b", "c"})
    world.sleep(2)
    assert eu.call("cells.move.recent", (10, 1.5, [])).arrived == set()


def test_a_move_with_a_backup_regions_scene_is_refused_before_it_begins(eu):
    def status(to):
        return eu.attempt("POST", "users/duel/move", {"cell": to, "source": "eu"}).status

    eu.request("PUT", f"documents/{SCENES}/duel/@backup", {"a": 1})
    assert [status("ap"), status("eu"), status("us")] == [409, 200, 409]
    for record in (Record(Home(1, "ap")), Record(Home(1, "us")), Record(Home(2, "eu"), stage=Stage.CANCELLING, target="us")):
        eu.set_record("duel", record)
        assert status("us") == 200


def test_a_repeated_or_delayed_message_changes_nothing(eu):
    def refused(step, query):
        return refusal(eu.call, f"cells.move.{step}", query).detail

    stale = entry("stale", time.time())
    assert "no such move" in refused("install", shipment(1, stale))
    assert eu.call("cells.move.reset", attempt())
    begun = eu.record("ann")
    assert eu.call("cells.move.reset", attempt())
    assert eu.record("ann") == begun
    for number in (1, 2):
        assert eu.call("cells.move.install", shipment(number, entry("fresh", time.time())))
        assert "repeated" in refused("reset", attempt())
        assert "repeated" in refused("install", shipment(1, stale))
    assert "lost a shipment" in refused("seal", shipment(4))
    for other in (attempt(1, 4), attempt(0, 9)):
        assert "later attempt" in refused("reset", other) == refused("cancel", other)
    assert "later attempt" in refused("install", shipment(3, stale, of=attempt(1, 6)))
    assert not eu.call("cells.move.activate", attempt())
    assert eu.call("cells.move.seal", shipment(3))
    assert not eu.call("cells.move.activate", attempt(2))
    cursor = eu.request("GET", "documents/notes")["cursor"]
    assert eu.call("cells.move.activate", attempt()) and eu.call("cells.move.activate", attempt())
    assert "no such move" in refused("install", shipment(4, stale))
    assert "earlier move" in refused("reset", attempt(3))
    assert [one["value"] for one in eu.request("GET", "documents/notes", after=cursor)["documents"]] == [{"fresh": True}]
    eu.set_record("ann", Record(Home(3, "ap"), stage=Stage.LEFT))
    assert "earlier move" in refused("reset", attempt(3))


def test_a_target_refuses_what_an_erasure_has_overtaken(eu):
    erased_at = round(time.time()) - 0.5
    eu.call("cells.move.reset", attempt(erased_at=erased_at))
    for written_at in (erased_at - 1, erased_at):
        assert "erasure" in refusal(eu.call, "cells.move.install", shipment(1, entry("erased", written_at))).detail
    assert eu.call("cells.move.install", shipment(1, entry("later", erased_at + 0.001)))
    assert eu.call("cells.move.install", shipment(2, entry("spared", erased_at), ann=erased_at))
    assert eu.call("cells.move.install", shipment(3, ann=erased_at + 0.1))
    assert eu.erased_at("ann") == erased_at + 0.1


def test_an_erasure_during_a_move_wins(world, eu, us):
    eu.say("ann/1", "secret")
    with us.pausing("cells.move.install"):
        eu.move("ann", "us", "0.1s")
        erased_at = time.time()
        for agent in (eu, us):
            agent.note_erasure("ann", erased_at)
    assert eu.move("ann", "us")["complete"]
    assert world.holders("secret") == set()


def test_only_names_that_hold_nothing_but_one_users_data_move_with_them(world, eu, us):
    for chat, authors in {"f3a9": "ann mira", "inn": "ann zoe", "bob/inbox": "ann", "ann": "ann", "cy": "ann", "empty": "mira"}.items():
        for author in authors.split():
            eu.say(chat, "hi", author)
    eu.remember("fact", user="cy")
    for path in ("notes/77c1", "tables/88d2", "notes/di/a", "notes/ed", "notes/ed/a"):
        eu.request("PUT", f"documents/{path}", {"a": 1}, subject="ann")
    for user, collection in (("flo", "notes"), ("gil", "tables")):
        eu.request("PUT", f"documents/{collection}/{user}", {"a": 1}, subject=user)
        eu.say(user, "hi", "ann")
    assert us.request("GET", "users/ann/names", timeout="3s")["names"] == ["77c1", "88d2", "f3a9"]
    assert [one.query.timeout_s for one in world.take("cells.private.search")] == [about(3)]
    assert [eu.call("cells.private.user", name) for name in ("f3a9", "inn", "ann", "empty", "bob")] == ["ann", "", "", "", ""]


def test_a_target_refuses_a_collection_that_its_region_must_not_store(world, eu, us):
    eu.put("ann")
    with patch.object(us.service, "check_collection", side_effect=outage("region_restricted", 403)):
        assert eu.move("ann", "us", "0.1s")["problem"] == "injected"
    assert world.holders("hello") == {"eu"}


def test_a_move_stops_if_a_failover_undoes_its_record(world, eu, us):
    eu.put("ann")
    eu.set_record("ann", Record(Home(2, "eu")))
    with us.pausing("cells.move.seal"):
        eu.move("ann", "us", "0.1s")
        eu.set_record("ann", Record(Home(0, "eu")))
    world.sleep(0.3)
    assert (eu.home_of("ann"), eu.get("ann")) == ("eu", "hello")


def test_a_move_continues_when_its_owner_regains_the_partition(world, eu, us):
    eu.put("ann")
    world.tick(source, 0.1)
    with patch.object(eu.cell, "sync", side_effect=NotOwnerError):
        assert eu.move("ann", "us")["stage"] == "copying"
    world.tick(source, 0.1)
    assert world.holders("hello") == {"us"}


def test_each_new_reason_for_a_delay_is_logged(world, eu, us):
    eu.put("ann")
    with us.failing("cells.move.reset"):
        assert eu.move("ann", "us", "0.1s")["problem"] == "injected"
    world.cut_off.add("us")
    assert eu.move("ann", "us", "1s")["problem"] == "cell us does not respond"
    assert eu.log == ["cell_move_delayed"] * 2


def test_reply_that_is_stopped_after_a_move_keeps_the_text_that_was_shown(world, eu, us):
    reply = {"conversation": "ann/1", "id": "r", "alternative": "r"}

    def write_batch(offset, text):
        batch = {"replies": [{"persona": "mira", **reply, "tokens": {"offset": offset, "text": text}}]}
        return eu.request("POST", "reply-tokens", batch)["accepted"]

    eu.say("ann/1", "", "mira", id="r", streaming=True)
    assert write_batch(0, "Once") == [True]
    with us.pausing("cells.move.seal"):
        eu.move("ann", "us", "0.2s")
        late = write_batch(4, " upon")
    eu.request("POST", "personas/mira/stop", **reply)
    assert (us.texts("ann/1"), late, world.holders("Once")) == (["Once"], [False], {"us"})
