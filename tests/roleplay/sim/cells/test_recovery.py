"""A cell is restored from a backup that is older than a move."""

import time

import pytest

from agent.documents.cells.births import Births
from agent.roleplay.cells.directory import census, records
from agent.roleplay.cells.directory.homes import Homes
from agent.roleplay.cells.directory.records import Home, Record, Stage
from agent.roleplay.cells.moves import recovery
from agent.roleplay.cells.moves.copy import CALL_S
from agent.roleplay.cells.moves.parcels import Parcel
from agent.roleplay.scenes.records import COLLECTION as SCENES
from tests.roleplay.sim.cells.test_move_protocol import NOTE, entry
from tests.roleplay.sim.cells.world import about, neighbours


def test_what_a_restored_source_has_written_while_cut_off_reaches_the_present_cell(world, eu, us):
    eu.say("ann/1", "before the move")
    eu.say("ann/1", "deleted", id="deleted")
    backup = eu.backup()
    eu.move("ann", "us")
    us.say("ann/1", "after the move")
    us.request("DELETE", "personas/mira/messages", conversation="ann/1", id="deleted")
    world.cut_off.add("eu")
    restored = world.start("eu", backup, is_restored=True)
    restored.say("ann/1", "cut off")
    for collection in ("tables", SCENES):
        restored.request("PUT", f"documents/{collection}/ann", {"text": f"late {collection}"})
    world.cut_off.clear()
    assert restored.home_of("ann") == "us"
    world.sleep(0.1)
    for sent in world.take("cells.move.merge"):
        assert us.call("cells.move.merge", sent.query)
    assert restored.texts("ann/1") == ["before the move", "after the move", "cut off"]
    assert list(map(world.holders, ("the move", "late tables", f"late {SCENES}"))) == [{"us"}, {"us"}, set()]
    assert restored.log == ["cell_departure_repeated"]


def test_late_writes_follow_their_user_and_lose_to_an_erasure(world, eu, us):
    erased_at = round(time.time()) - 0.5
    eu.note_erasure("ann", erased_at)
    us.request("POST", "subjects/ann/return")
    us.put("ann")
    entries = [entry("before", erased_at - 1), entry("during", erased_at), entry("after", erased_at + 0.001)]
    eu.call("cells.move.merge", ("ann", Parcel(NOTE, entries, is_first=False)))
    assert us.request("GET", "documents/notes/ann")["value"] == {"text": "hello", "after": True}
    assert world.timeouts("cells.route") == [about(CALL_S / 2)]


def test_a_restored_directory_compares_all_records_once(world, ap, eu, us, monkeypatch):
    monkeypatch.setattr(census, "PAGE_RECORDS", 1)
    earlier, newcomer, hearsay = neighbours("ann", 3)
    eu.write_unrouted(earlier, "from before cells")
    backup = eu.backup()
    assert eu.home_of(earlier) == "eu"
    eu.move(earlier, "us")
    us.put(newcomer)
    us.set_record(hearsay, Record(Home(0, "ap")))
    ap.set_record(hearsay, Record(Home(0, "us")))
    restored = world.start("eu", backup, is_restored=True)
    world.cut_off.add("ap")
    world.tick(recovery, 2)
    assert world.holders("from before cells") == {"us"}
    assert restored.record(newcomer).home == Home(0, "us")
    assert world.run(records.load_summary(restored.service, 0)).compared != restored.service.state.id
    world.cut_off.clear()
    world.sent.clear()
    world.tick(recovery, 2)
    assert {(one.source, one.target) for one in world.take("cells.erasures")} == {("eu", "ap")}
    assert restored.record(hearsay) is None
    world.sent.clear()
    world.tick(recovery, 2)
    world.run(recovery.Recovery(restored.cell, Homes(restored.cell), Births(restored.cell)).check(newcomer, 5.0))
    assert world.sent == []


@pytest.mark.parametrize("cell", ["eu", "us"])
def test_a_restored_cell_corrects_only_its_outdated_records(world, ap, cell):
    restored = world.start(cell, world[cell].backup(), is_restored=True)
    other = "us" if cell == "eu" else "eu"
    resumed = []
    homes = Homes(restored.cell)
    homes.resume_move = resumed.append
    recovering = recovery.Recovery(restored.cell, homes, Births(restored.cell))
    for name, stored, reported, is_corrected in [
        ("left", Home(0, cell), Home(1, "ap"), True),
        ("left too", Home(0, cell), Home(2, other), True),
        ("returned", Home(2, cell), Home(1, "ap"), False),
        ("arrived", Home(1, cell), Home(1, cell), False),
        ("lost", Home(0, "ap"), Home(1, cell), True),
        ("moved on", Home(0, cell), Home(1, "removed"), False),
        ("stranger", Home(0, "ap"), Home(1, other), True),
        ("other stranger", Home(0, other), Home(1, "ap"), True),
        ("unknown", None, Home(1, "ap"), cell == "eu"),
        ("new", None, Home(0, cell), cell == "eu"),
    ]:
        if stored:
            restored.set_record(name, Record(stored))
        ap.set_record(name, Record(reported))
        world.run(recovering.check(name, 5.0))
        record = restored.record(name)
        assert (record and record.home) == (reported if is_corrected else stored), name
        assert len(world.take("cells.record")) == (4 if name == "lost" else 2), name
    assert resumed == ["left", "left too"]
    assert restored.log == ["cell_departure_repeated", "cell_departure_repeated", "cell_arrival_lost"]


def test_a_lost_arrival_is_served_only_if_no_cell_can_still_have_its_data(world, ap, eu, us):
    def reclaims(name, epoch=1):
        eu.log.clear()
        world.run(recovery.Recovery(eu.cell, Homes(eu.cell), Births(eu.cell)).reclaim(name, Home(epoch, "eu"), 5.0))
        return eu.log == ["cell_arrival_lost"]

    for record in (Record(Home(1, "eu"), stage=Stage.LEFT), Record(Home(0, "us"))):
        us.set_record("ann", record)
        assert not reclaims("ann")
    us.set_record("bob", Record(Home(2, "ap")))
    assert not reclaims("bob")
    assert eu.record("bob").home == Home(2, "ap")
    us.set_record("ann", Record(Home(1, "eu")))
    ap.set_record("ann", Record(Home(0, "us"), stage=Stage.ARRIVING))
    with us.failing("cells.record"):
        assert not reclaims("ann")
    assert eu.record("ann") is None
    assert [reclaims("ann", epoch) for epoch in (1, 1, 3, 1)] == [True, False, True, False]
    assert eu.record("ann").home == Home(3, "eu")


@pytest.mark.parametrize(("region", "timeout_s", "delay_s"), [("eu", 1.0, 0.5), ("eu", 30.0, 3.0), ("eu-backup", 1.0, 0)])
def test_a_cell_that_hangs_delays_a_restored_home_regions_request_but_cannot_stop_it(world, eu, us, region, timeout_s, delay_s):
    eu.put("ann")
    restored = world.start("eu", eu.backup(), is_restored=True, region=region)
    with us.pausing("cells.record"):
        assert restored.request("GET", "documents/notes/ann", timeout=f"{timeout_s}s").seconds == about(delay_s)
