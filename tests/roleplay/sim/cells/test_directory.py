"""How cells decide, find and count homes."""

import asyncio
import time
from unittest.mock import AsyncMock, patch

import pytest
from msgspec import json
from msgspec.structs import replace

from agent.documents.cells.config import CellConfig
from agent.documents.replication.core.partitions import PARTITIONS, partition_of
from agent.roleplay.cells import migrations
from agent.roleplay.cells.directory import census, records
from agent.roleplay.cells.directory.census import Census
from agent.roleplay.cells.directory.homes import Homes
from agent.roleplay.cells.directory.records import Home, Record, Stage
from agent.runtime.api.errors import ApiError
from tests.roleplay.sim.cells.world import about, first_layout_chats, neighbours, refusal


def statuses(agent, *fields, **query):
    return [tuple(cell[field] for field in fields) for cell in agent.request("GET", "cells", **query)["cells"]]


def test_other_cells_store_only_a_users_home(world, ap, eu, us):
    assert us.home_of("ann") is None
    us.put("ann/a", "secret")
    assert ap.get("ann/a") == "secret"
    assert world.holders("secret") == {"us"}
    assert [agent.record("ann") for agent in (ap, eu)] == [Record(Home(0, "us", 0.0), 0, Stage.SETTLED, "", 0, 0)] * 2
    assert us.record("ann") == Record(Home(0, "us"), is_forgettable=True)
    assert [one.query.home for one in world.take("cells.claim")] == [Home(0, "us")]


def test_simultaneous_claims_agree_and_carry_an_earlier_erasure(world, ap, eu, us):
    eu.note_erasure("ann", erased_at := time.time())
    claims = [world.loop.create_task(Homes(one.cell).claim("ann", one.name, world.loop.time() + 5)) for one in (us, ap)]
    assert world.run(asyncio.gather(*claims)) == [Home(0, "us", erased_at)] * 2
    assert eu.call("cells.claim", ("ann", Home(0, "eu"))).cell == "us"
    assert ap.home_of("ann") == "us"
    assert (us.erased_at("ann"), ap.erased_at("ann")) == (erased_at, 0)
    assert refusal(eu.call, "cells.claim", ("bob", Home(0, "moon"))).status == 400


def test_a_cell_learns_only_newer_homes_and_never_interferes_with_a_move(eu):
    def learn(name, *home):
        assert eu.call("cells.learn", (name, Home(*home)))
        return eu.record(name).home

    assert learn("ann", 2, "ap") == learn("ann", 2, "us") == learn("ann", 1, "us") == learn("ann", 3, "eu") == Home(2, "ap")
    assert learn("ann", 3, "us") == Home(3, "us")
    assert eu.record("ann").step == 1
    eu.set_record("bob", Record(Home(0, "ap"), stage=Stage.ARRIVING))
    assert learn("bob", 1, "us") == Home(0, "ap")


def test_the_greatest_of_concurrent_records_counts_and_stored_ones_keep_their_meaning():
    assert Record(Home(1, "ap")) > Record(Home(0, "us"), 9) > Record(Home(0, "us"), 8, Stage.FROZEN)
    stages = [json.decode(b'[[0, "eu", 0], 0, %d]' % number, type=Record).stage.name for number in range(7)]
    assert stages == ["SETTLED", "COPYING", "FROZEN", "CANCELLING", "LEFT", "ARRIVING", "ARRIVED"]


def test_known_users_are_found_without_the_directory(world, ap, eu, us):
    def find(name):
        return world.run(Homes(ap.cell).find(name, world.loop.time() + 0.5))

    us.put("ann")
    world.sent.clear()
    assert find("ann") == Home(0, "us")
    assert [(one.target, one.timeout_s) for one in world.sent] == [("eu", about(0.25))]
    began = world.loop.time()
    with eu.pausing("cells.find"):
        assert find("ann") == Home(0, "us")
        assert world.loop.time() - began == about(0.25)
        assert refusal(find, "new").code == "cell_unavailable"
        assert world.loop.time() - began == about(1.5)
    world.cut_off.add("eu")
    with patch.object(ap.cell.links, "call", wraps=ap.cell.links.call) as call:
        assert find("ann") == Home(0, "us")
    assert [made.args[0] for made in call.call_args_list] == ["us"]
    assert ap.attempt("PUT", "documents/notes/new", {}).status == 503


def test_a_search_returns_only_a_newer_home_and_a_move_is_announced(world, ap, eu):
    homes = Homes(ap.cell)
    world.run(homes.announce("ann", Home(1, "us")))
    assert [world.run(homes.search("ann", Home(epoch, "ap"))) for epoch in range(3)] == [Home(1, "us"), None, None]
    assert world.run(Homes(eu.cell).known({"ann", "bob"}, world.loop.time() + 1)) == {"ann": Home(1, "us")}


def test_only_the_directory_is_the_home_of_data_from_before_cells(eu, us):
    for agent in (eu, us):
        agent.write_unrouted("ann")
    assert [agent.call("cells.find", "ann") for agent in (eu, us)] == [Home(0, "eu"), None]
    assert eu.call("cells.find", "bob") is None
    still_migrating = AsyncMock(side_effect=ApiError(503, "catching_up", "being migrated"))
    with patch.dict(eu.cell.requests.migrating, personas=still_migrating), pytest.raises(ApiError, match="being migrated"):
        eu.call("cells.find", "bob")


def test_another_cell_with_earlier_data_takes_no_users_and_keeps_it(world, eu):
    former = world.start("us", b"", region="us-backup")  # which does not mark its store as a cell
    former.write_unrouted("ann", "from before cells")
    us = world.start("us", former.backup())
    world.tick(migrations)
    assert "give it an empty one" in dict(statuses(eu, "name", "problem"))["us"]
    for response in (us.attempt("PUT", "documents/notes/bob", {}), us.attempt("GET", "documents/notes")):
        assert (response.status, response["error"]) == (503, "cell_unavailable")

    eu.put("ann", "of the directory")
    assert not eu.move("ann", "us")["complete"]
    assert eu.get("ann") == "of the directory"
    assert world.holders("of the directory") == {"eu"}
    assert world.holders("from before cells") == {"us"}


def test_earlier_users_are_counted_once_a_second_cell_responds(world, eu, monkeypatch):
    monkeypatch.setattr(migrations, "STEP_DOCUMENTS", 2)
    moved, *earlier = neighbours("ann", 4)
    for name in (moved, *earlier):
        eu.write_unrouted(f"{name}/1")
    for chat in first_layout_chats(moved):
        eu.write_unrouted(chat, collection="personas")
    eu.set_record(moved, Record(Home(1, "us")))
    world.cut_off.add("eu")
    world.tick(migrations)
    world.cut_off.clear()
    with patch.object(eu.cell, "obstacle", return_value="its store is catching up"):
        world.tick(migrations)
    assert eu.record(earlier[0]) is None
    world.tick(migrations)
    stored_in = eu.service.database.query("SELECT part FROM partition_documents WHERE id = ?", records.key_of(moved).id)
    assert stored_in == [(partition_of(moved),)]
    assert [eu.record(name).home for name in (moved, *earlier)] == [Home(1, "us"), *[Home(0, "eu")] * 3]
    assert world.run(records.load_summary(eu.service, partition_of("ann"))) == records.Summary(
        3, True, ("", 0), eu.service.state.id, has_adopted_authors=True, searched=eu.service.state.id
    )


@pytest.mark.parametrize("region", ["us", "us-backup"])
def test_only_its_home_region_marks_a_new_store_as_a_cell(world, region):
    new = world.start("us", b"", region=region)
    world.tick(migrations, 0.1)
    assert world.run(records.load_summary(new.service, 0)).is_adopted == (region == "us")
    assert new.service.state.has_received(records.COLLECTION) == (region == "us")


def test_the_status_gives_each_cells_users_headroom_and_problem(world, ap, eu, us):
    for name in ("ann", "bob", "cy"):
        eu.put(f"{name}/1")
    eu.move("cy", "us")
    eu.reload(eu=1, us=5)
    assert statuses(eu, "users", "headroom", "moving", "problem") == [(0, 100, 0, ""), (2, 0, 0, ""), (1, 4, 0, "")]
    with ap.failing("cells.count"), us.pausing("cells.count"), eu.failing("cells.count", "catching_up"):
        problems = statuses(eu, "users", "moving", "problem", timeout="0.4s")
    assert problems == [(None, 0, "injected"), (None, 0, "injected"), (None, 0, "it does not respond")]
    with eu.pausing("cells.count"), patch.object(type(us.service.health), "works", False):
        _, (own,), (other,) = statuses(eu, "problem", timeout="0.4s")
    assert own == "it does not respond"
    assert other.startswith("its storage is failing")


def test_a_backup_region_counts_its_users_but_places_none(world, eu, us):
    eu.put("ann/1")
    backup = world.start("eu", eu.backup(), region="eu-backup")
    assert statuses(backup, "users", "problem")[1] == (1, "only its backup region, eu-backup, responds")
    assert world.run(Census(backup.cell, int).choose()) == "eu"
    assert us.get("ann/1") == "hello"
    assert us.attempt("PUT", "documents/notes/new", {}).status == 503


def test_placement_reuses_a_count_for_two_seconds(world, ap, eu):
    ap.reload(eu=1, ap=0)
    for name, delay_s in (("ann", 1.8), ("bob", 0.3), ("cy", 0)):
        ap.put(f"{name}/1")
        world.sleep(delay_s)
    assert list(map(eu.home_of, ("ann", "bob", "cy"))) == ["eu", "eu", "us"]
    assert world.timeouts("cells.count") == [about(1)] * 3


def test_a_full_cell_prefers_the_nearest_one_unless_its_storage_fails(world, ap, eu):
    def choose():
        return world.run(Census(eu.cell, int).choose())

    assert choose() == "eu"
    eu.reload(eu=0)
    members = {**eu.cell.config.members, "us": CellConfig(region="eu", addresses=())}
    eu.cell.configure(replace(eu.cell.config, members=members))
    assert choose() == "us"
    eu.reload(eu=0, ap=1)
    for code, chosen in (("storage_unavailable", "us"), ("catching_up", "ap"), ("timeout", "ap")):
        with ap.failing("cells.count", code):
            assert choose() == chosen
    world.cut_off.add("ap")
    assert choose() == "us"


def test_a_cells_users_are_listed_in_pages(eu, monkeypatch):
    monkeypatch.setattr(census, "PAGE_RECORDS", 3)
    names = neighbours("ann", 5)
    for name, cell in zip(names, ("ap", "eu", "eu", "us", "eu"), strict=True):
        eu.set_record(name, Record(Home(0, cell)))
    pages = [eu.request("GET", "cells/eu/users")]
    while pages[-1]["more"]:
        pages.append(eu.request("GET", "cells/eu/users", after=pages[-1]["cursor"]))
    assert [page["users"] for page in pages if page["users"]] == [names[1:3], names[4:]]
    assert len(pages) == PARTITIONS + 1
    assert {eu.attempt("GET", "cells/eu/users", after=cursor).status for cursor in ("x", f"{PARTITIONS}/", "0/\0")} == {400}


def test_messages_between_cells_stay_arrays_as_the_last_release_expects(eu):
    operations = [operation for name, (operation, _) in eu.cell.forwarder._handlers.items() if name.startswith("cells.")]
    types = {decode.__self__.type for one in operations for decode in (one.decode_query, one.decode_result)}
    _, schemas = json.schema_components(types)
    assert {name for name, schema in schemas.items() if schema.get("type") == "object"} == {"Summary", "UserMove"}
