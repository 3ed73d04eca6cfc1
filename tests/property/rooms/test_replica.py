"""The room's replica, checked against Yjs itself."""

import random
import weakref
from contextlib import suppress

import pytest
from pycrdt import Doc, Map

from agent.core.crdt import entries, sequences
from agent.core.yjs.awareness import LEFT, TIMEOUT_S, Awareness, State, decode_states, encode_states
from agent.core.yjs.compaction import snapshot
from agent.core.yjs.encoding import MalformedError, uints
from agent.core.yjs.messages import Kind, decode, encode
from agent.core.yjs.replica import Replica
from agent.core.yjs.update import EMPTY, Update
from agent.rooms.saver import merge
from tests.harness.rooms.yjs import Yjs


@pytest.fixture(scope="module")
def yjs():
    with Yjs() as process:
        yield process


def random_updates(yjs, seed, count):
    return [bytes.fromhex(update) for update in yjs.value(f"randomUpdates({seed}, {count})")]


def content(yjs, *updates):
    return yjs.value(f"content({[update.hex() for update in updates]})")


def corrupt(rng, data):
    at = rng.randrange(len(data))
    return data[:at] + rng.choice([b"", rng.randbytes(1), bytes([rng.randrange(12)]), b"\xff" * 4]) + data[at + 1 :]


@pytest.mark.parametrize("seed", range(1, 13))
def test_any_delivery_order_matches_yjs(yjs, seed):
    rng = random.Random(seed)
    updates = random_updates(yjs, seed, 150)
    waiting = [Update(update) for update in (*updates, *(merge(rng.sample(updates, 10)) for _ in range(5)))]
    rng.shuffle(waiting)
    replica, changes = Replica(), []
    while waiting:
        results = [replica.apply(update) for update in waiting]
        assert any(result.complete for result in results)
        changes += [result.change for result in results if result.change]
        waiting = [update for update, result in zip(waiting, results, strict=True) if not result.complete]
    reloaded = Replica()
    assert reloaded.apply(Update(merge(changes))).complete
    expected = content(yjs, *updates)
    assert content(yjs, *changes) == expected
    assert content(yjs, replica.diff(b"\0")) == expected
    assert content(yjs, reloaded.compact()) == expected
    assert replica.apply(Update(merge(updates))) == (b"", True)


@pytest.mark.parametrize("seed", range(1, 13))
def test_corrupt_update_changes_nothing_or_stays_loadable(yjs, seed):
    rng = random.Random(seed)
    replica, changes = Replica(), []
    for update in random_updates(yjs, seed, 100):
        for data in (corrupt(rng, update), corrupt(rng, update), update):
            before = dict(replica.clocks)
            try:
                changes.append(replica.apply(Update(data)).change or EMPTY)
            except MalformedError:
                assert replica.clocks == before
    reloaded = Replica()
    assert reloaded.apply(Update(replica.compact())).complete
    assert reloaded.clocks == replica.clocks
    # Content is not compared: Yjs orders well-formed insertions that name false neighbours by their arrival.
    for updates in ([replica.compact()], changes):
        assert dict(yjs.value(f"[...Y.decodeStateVector(Y.encodeStateVector(load({[data.hex() for data in updates]})))]")) == replica.clocks


def test_snapshot_keeps_edits_that_wait_for_others(yjs):
    updates = random_updates(yjs, 1, 100)
    assert content(yjs, snapshot([snapshot(updates[:40] + updates[50:]), *updates[40:50]])) == content(yjs, *updates)


@pytest.mark.parametrize("size", [50, 1000, 30_000])
def test_overwritten_values_leave_storage(yjs, size):
    doc, stored = Doc(client_id=1), []
    for number in range(min(2000, 2_000_000 // size)):
        before = doc.get_state()
        doc.get("map", type=Map)["key"] = value = str(number).zfill(size)
        replaced, merged = sequences.compact(stored)
        stored = [entry for entry in stored if entry not in replaced]
        for index, update in enumerate(filter(None, (merged, doc.get_update(before)))):
            stored.append(entries.Entry(("a", number, index), entries.Kind.YJS, (), "", update, number, 0))
        assert sum(len(entry.value) for entry in stored) < 35_000 + 12 * size
    assert content(yjs, *(entry.value for entry in stored))[1] == {"key": value}


def test_dropped_replica_frees_its_document():
    replica = Replica()
    replica.apply(Update(b"\1\1\1\0\4\1\4text\1x\0"))
    document = weakref.ref(replica._doc)
    del replica
    assert document() is None


def test_deeply_nested_value_is_refused():
    with pytest.raises(MalformedError, match="nested deeper"):
        Update(b"\1\1\1\0\x08\1\1a\1" + b"\x75\1" * 100_000 + b"\x7e\0")


def test_deeply_nested_types_are_refused_across_updates():
    def nested_arrays(first, count):
        return Update(uints(1, count, 1, first) + b"".join(uints(7, 0, 1, clock - 1, 0) for clock in range(first, first + count)) + b"\0")

    replica = Replica()
    replica.apply(Update(b"\1\1\1\0\7\1\1a\0\0"))
    replica.apply(nested_arrays(1, 60))
    with pytest.raises(MalformedError, match="nested deeper"):
        replica.apply(nested_arrays(61, 10))
    assert replica.clocks == {1: 61}


def test_block_that_depends_on_itself_is_never_applied():
    assert Replica().apply(Update(b"\1\1\1\0\x84\1\0\1x\0")) == (b"", False)


def test_corrupt_presence_is_refused_or_reencodable():
    rng = random.Random(1)
    message = encode(Kind.AWARENESS, encode_states([State(300, 1, b'{"name":"Ada"}'), State(2, 5, LEFT)]))
    for _ in range(2000):
        accepted = []
        with suppress(MalformedError):
            accepted = Awareness().apply(decode_states(decode(corrupt(rng, message))[1]), "tab", 0)
        assert decode_states(encode_states(accepted)) == accepted


def test_presence_survives_an_old_connection_closing_and_then_expires():
    awareness = Awareness()
    awareness.apply([State(1, 1, b"{}")], "old", 0)
    awareness.apply([State(1, 2, b"{}")], "new", 0)
    assert awareness.disconnect("old", 0) == awareness.apply([State(1, 2, LEFT)], "other", 0) == awareness.expire(TIMEOUT_S) == []
    assert awareness.expire(TIMEOUT_S + 1) == [State(1, 2, LEFT)]
