"""The memory and storage that rooms may take: size limits, snapshots and unloading."""

import asyncio

import pytest

from agent.documents.yjs.update import parse
from agent.roleplay.rooms.interfaces import RoomError
from tests.roleplay.unit.rooms.rig import OldReplica, outage
from tests.roleplay.unit.rooms.updates import KIB, MIB, deletion, insertion, merged, sized, text_of

# -- size limits


@pytest.mark.parametrize(
    ("present", "added", "deletes", "is_accepted"),
    [
        (600, 399, False, True),
        (600, 400, False, True),
        (600, 401, False, False),
        (600, 401, True, True),
        (600, 1000, True, True),
        (600, 1001, True, False),
        (1000, 10, True, True),
        (1001, 10, True, False),
        (1500, 0, True, True),
        (0, 1000, False, True),
        (0, 1001, False, False),
    ],
)
def test_only_an_edit_that_also_deletes_may_overshoot_the_size_limit(agent, present, added, deletes, is_accepted):
    agent.configure(size_max=1000)
    agent.stored.extend([sized(present)] if present else [])
    before = agent.join().text
    parts = [sized(added, client=2)] if added else []
    edit = parse(merged(*parts, deletion(0, 1)) if deletes else merged(*parts))
    if is_accepted:
        assert agent.do(agent.room.edit, edit)
    else:
        with pytest.raises(RoomError, match="size_max"):
            agent.room.edit(edit)
    assert (agent.join().text != before) == is_accepted


@pytest.mark.parametrize("added", [401, 800])
def test_deleting_content_frees_space_at_once(agent, added):
    agent.configure(size_max=1000)
    agent.stored.append(sized(600))
    refused, writer = agent.join(), agent.join()
    refused.edit(sized(added, client=2))
    writer.edit(deletion(0, 500), sized(added, client=2))
    assert (refused.close_code, writer.close_code) == (4413, None)


@pytest.mark.parametrize(("history", "close_code"), [(20 * MIB, None), (128 * MIB, None), (128 * MIB + 1, 4413)])
def test_only_insertions_are_refused_and_only_beyond_128_mib_of_history(agent, history, close_code):
    writer = agent.join()
    agent.room.replica = OldReplica(history)
    agent.do(agent.room.on_stored, insertion("ab"))
    writer.edit(deletion(0, 1))
    assert writer.close_code is None
    writer.edit(insertion("c", clock=2))
    agent.wait()
    assert writer.close_code == close_code


# -- snapshots


@pytest.mark.parametrize(("excess", "snapshots"), [(-1, 0), (0, 0), (1, 1)])
def test_a_snapshot_must_free_a_third_of_the_space_and_16_kib(agent, excess, snapshots):
    agent.join().edit(sized(4000))
    agent.store.size = agent.room.replica.size * 3 // 2 + 16 * KIB + excess
    agent.tick(1)
    assert agent.store.snapshots == agent.stored * snapshots


def test_only_an_agent_that_writes_takes_snapshots_and_only_two_after_an_edit(agent):
    agent.stored.append(insertion("secret story"))
    agent.store.size = MIB
    writer = agent.join()
    agent.tick(5)
    assert agent.store.snapshots == []
    writer.edit(deletion(0, 7))
    for elapsed_s in (10, 15, 20, 25):
        agent.tick(elapsed_s)
    assert [text_of([snapshot]) for snapshot in agent.store.snapshots] == ["story", "story"]
    assert b"secret" not in agent.store.snapshots[0]


def test_no_snapshot_replaces_a_stored_update_that_is_still_being_parsed(agent):
    agent.join().edit(insertion("a"))
    agent.store.size = MIB
    agent.do(agent.room.on_stored, sized(20 * KIB, client=2))
    agent.tick(0.1)
    assert agent.store.snapshots == []


def test_a_failed_snapshot_is_counted_and_tried_again(agent):
    agent.join().edit(insertion("a"))
    agent.store.size = MIB
    agent.store.error = outage()
    agent.tick(5)
    agent.store.error = None
    agent.tick(10)
    assert (agent.hub.stats.storage_errors, agent.store.snapshots) == (1, [insertion("a")])


@pytest.mark.parametrize(("is_deleted", "snapshots"), [(False, 1), (True, 0)])
def test_a_slow_snapshot_runs_alone_and_only_a_deletion_stops_it(agent, is_deleted, snapshots):
    writer = agent.join()
    writer.edit(insertion("a"))
    writer.leave()
    agent.store.size = MIB
    agent.store.delay_s = 60
    agent.tick(5)
    agent.tick(40)
    if is_deleted:
        agent.do(agent.room.on_deleted)
    agent.wait(100)
    assert len(agent.store.snapshots) == snapshots


def test_rooms_take_turns_to_drop_deleted_content_from_memory(agent):
    agent.join().edit(insertion("secret"), deletion(0, 6))
    collecting = asyncio.Lock()
    agent.loop.run_until_complete(collecting.acquire())
    agent.do(agent.room.sweep, agent.loop.time(), collecting)
    assert agent.room.replica.content_bytes > 0
    agent.do(collecting.release)
    assert agent.room.replica.content_bytes == 0


# -- loading and unloading


@pytest.mark.parametrize(
    ("settings", "memory_is_short", "ticks"),
    [
        ({}, False, [30.5]),
        ({}, False, [29.5, 34.25, 34.5]),
        ({}, True, [0.5, 1.25, 1.5]),
        ({"idle": 2}, False, [1.5, 3.25, 3.5]),
        ({"idle": 0.25}, True, [0.5]),
    ],
)
def test_a_room_leaves_memory_at_the_first_sweep_after_its_idle_time(agent, settings, memory_is_short, ticks):
    agent.configure(**settings)
    agent.join("mill")
    agent.join().leave()
    for elapsed_s in ticks:
        assert "inn" in agent.hub.rooms
        agent.tick(elapsed_s, memory_is_short)
    assert list(agent.hub.rooms) == list(agent.store.subscribers) == ["mill"]


@pytest.mark.parametrize("is_relayed", [False, True])
def test_a_room_never_leaves_memory_with_unsaved_edits(agent, is_relayed):
    writer = agent.join()
    agent.store.error = outage()
    if is_relayed:
        agent.do(agent.room.on_relayed, insertion("a"))
    else:
        writer.edit(insertion("a"))
    writer.leave()
    agent.tick(2, memory_is_short=True)
    agent.store.error = None
    for elapsed_s in (4, 6):
        agent.tick(elapsed_s, memory_is_short=True)
    assert (agent.hub.rooms, text_of(agent.stored)) == ({}, "a")


@pytest.mark.parametrize(
    ("memory_is_short", "loaded", "size", "close_code"),
    [
        (True, 32 * MIB + 1, MIB + 1, 1013),
        (True, 32 * MIB + 1, MIB, None),
        (True, 32 * MIB + 1, KIB, None),
        (True, 32 * MIB, MIB + 1, None),
        (True, 0, MIB + 1, None),
        (False, 32 * MIB + 1, MIB + 1, None),
    ],
)
def test_a_large_room_is_refused_only_while_rooms_make_memory_short(agent, memory_is_short, loaded, size, close_code):
    agent.join()
    agent.room.replica = OldReplica(loaded)
    if memory_is_short:
        agent.tick(1, memory_is_short)
    agent.store.updates["mill"] = [sized(size, len)]
    assert agent.connect("mill").close_code == close_code


def test_a_room_that_failed_to_load_is_loaded_for_its_next_client(agent):
    agent.stored.append(insertion("a"))
    agent.store.error = outage()
    assert agent.connect().close_code == 1013
    agent.store.error = None
    assert agent.join().text == "a"
