"""In which cell each kind of request runs."""

from functools import partial

from msgspec.structs import replace

from agent.documents.cells.summary import set_summary
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells.moves import shared
from tests.roleplay.sim.cells.world import about, refusal


def lore(agent):
    return sorted(one["content"] for one in agent.request("POST", "personas/mira/recall", {"lore": True})["memories"])


def test_a_response_names_only_another_cell(world, ap, eu, us):
    assert "Pilotfish-Cell" not in eu.put("ann/a").headers
    for agent, query in ((ap, {"id": "ann/a"}), (us, {"prefix": "ann/"})):
        page = agent.request("GET", "documents/notes", **query)
        assert "Pilotfish-Cell: eu" in page.headers
        assert [one["id"] for one in page["documents"]] == ["ann/a"]
    assert us.get("ann/a") == "hello"
    assert world.take("cells.list") == []
    assert us.request("GET", "personas/mira/emotions")["cell"] == "us"
    for path in ("cells", "subjects/ann"):
        assert us.request("GET", path).keys().isdisjoint({"cell", "unreachable_cells"})
    assert us.attempt("POST", "personas/mira/memories", {"user": 7}).status == 400


def test_a_new_name_starts_in_the_cell_of_the_user_that_its_first_write_names(eu, us):
    for name in ("ann", "zoe", "mira"):
        us.put(name)
    eu.say("one", "hi", "ann")
    eu.say("two", "hi", "zoe")
    eu.say("three", "hi", "bob", user="ann")
    eu.put("four", subject="ann")
    assert set(map(eu.home_of, ("one", "two", "three", "four"))) == {"us"}
    eu.say("inn", "hi", "mira")
    eu.say("cy/inbox", "hi", "ann")
    assert set(map(eu.home_of, ("inn", "cy"))) == {"eu"}


def test_a_watch_follows_the_first_write(world, eu, us):
    cursor = us.request("GET", "documents/notes", prefix="ann/")["cursor"]
    assert us.home_of("ann") is None
    watch = us.begin("GET", "documents/notes", prefix="ann/", after=cursor, wait="5s")
    world.sleep(0.1)
    eu.put("ann/a")
    assert [one["id"] for one in world.run(watch)["documents"]] == ["ann/a"]
    assert eu.home_of("ann") == "eu"
    idle = us.begin("GET", "documents/notes", prefix="ann/", after=watch.result()["cursor"], wait="0.5s")
    world.sleep(0.2)
    eu.set_record("ann", eu.record("ann"))
    assert world.run(idle).seconds == about(0.5), "a watch that is routed again keeps its end"


def test_a_memory_is_found_by_its_id_and_never_becomes_lore(world, ap, eu, us):
    for memory in ("fact", "ann/fact"):
        us.remember("old", user="ann", id=memory)
    assert world.take("cells.gather") == []
    eu.remember("secret one", id="ann/fact")
    assert [one.target for one in world.take("cells.gather")] == ["us"]
    world.cut_off.add("ap")
    eu.remember("secret two", id="fact")
    assert world.holders("secret") == world.holders("secret two") == {"us"}
    assert eu.attempt("POST", "personas/mira/memories", {"content": "new", "id": "unknown"})["error"] == "cell_unavailable"
    eu.request("DELETE", "personas/mira/memories", id="fact")
    us.remember("lore", lore=True)
    us.request("DELETE", "personas/mira/memories", id="ann/fact")
    us.remember("more", user="ann")
    with us.pausing("cells.update_shared"):
        assert us.request("POST", "personas/mira/forget", {"user": "ann", "lore": True}, timeout="0.2s")["forgotten"] == 2
    world.sleep(0.1)
    assert lore(eu) == lore(us) == []


def test_lore_and_characters_are_in_every_cell_when_their_write_returns(world, ap, eu, us):
    for text in ("hollow", "solid"):
        us.remember(text, id="moon", lore=True)
        assert lore(ap) == lore(eu) == lore(us) == [text]
    us.request("PUT", "documents/persona-characters/mira", {"prompt": "You guide."})
    world.cut_off.add("ap")
    assert ap.request("GET", "documents/persona-characters/mira")["value"] == {"prompt": "You guide."}
    assert ap.attempt("POST", "personas/mira/memories", {"content": "refused"}, lore="true").status == 503
    us.request("DELETE", "documents/persona-characters/mira")
    assert ap.holds("You guide.")
    assert not us.holds("You guide.")
    with us.pausing("cells.update_shared"):
        assert us.request("POST", "personas/mira/memories", {"content": "slow"}, lore="true", timeout="1s").seconds == about(0.5)


def test_a_cell_gets_the_lore_that_it_has_missed_in_steps(world, ap, eu, us, monkeypatch):
    monkeypatch.setattr(shared, "STEP_DOCUMENTS", 3)
    eu.reload(["eu", "us"])
    world.cut_off.add("us")
    for text in "abcdefg":
        eu.remember(text, lore=True)
    world.cut_off.clear()
    with us.failing("cells.summary"):
        world.tick(shared, 0.1)
    assert lore(us) == []
    world.tick(shared, 0.1)
    assert lore(us) == list("abcdefg")
    updates = [one.query for one in world.take("cells.update_shared") if one.query.parcels]
    assert [len(update.parcels) for update in updates] == [3, 3, 1]
    for after in (updates[0].after, ("z", 0)):
        assert refusal(us.call, "cells.update_shared", replace(updates[0], after=after)).code == "conflict"
    world.sent.clear()
    eu.request("POST", "personas/mira/emotions", {"changes": {"joy": 0.5}})
    world.tick(shared, 0.1)
    assert world.sent == []
    eu.remember("h", lore=True)
    assert [len(one.query.parcels) for one in world.take("cells.update_shared")] == [1]


def test_a_restored_cell_gets_its_missing_lore_at_the_next_check(world, eu, us, monkeypatch):
    monkeypatch.setattr(shared, "RECHECK_S", 0.5)
    eu.reload(["eu", "us"])
    backup = us.backup()
    eu.remember("a", lore=True)
    restored = world.start("us", backup)
    world.tick(shared, 0.5)
    assert lore(restored) == []
    world.sent.clear()
    world.tick(shared, 0.1)
    assert lore(restored) == ["a"]
    assert len(world.take("cells.update_shared")) == 1


def test_lore_is_compared_again_if_a_cells_position_is_not_of_the_directorys_log(world, eu, us):
    eu.reload(["eu", "us"])
    eu.remember("first", lore=True)
    before = us.service.state.clock(partition_of("mira"), "personas").seen
    revision = eu.service.state.positions[partition_of("mira")].revision
    for count, position in enumerate([("", revision), ("z", revision), (eu.service.state.id, 1000)], 2):
        us.commit("mira", partial(set_summary, partition=partition_of("mira"), field="shared", value=position))
        world.sent.clear()
        eu.remember("more", lore=True)
        assert [len(one.query.parcels) for one in world.take("cells.update_shared")] == [count]
    changes = us.service.state.clock(partition_of("mira"), "personas").seen
    assert sum(changes.values()) - sum(before.values()) == 3, "unchanged lore is not written again"


def test_the_very_first_write_of_a_directory_is_copied(world):
    world.start("eu", b"").request("PUT", "documents/persona-characters/mira", {"prompt": "You guide."})
    assert world.holders("You guide.") == {"ap", "eu", "us"}
