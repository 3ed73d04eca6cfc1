"""The room's replica, checked against Yjs itself."""

import json
import random
from contextlib import suppress

import pytest
from pycrdt import Doc, Text

from agent.documents.yjs import ranges, runs
from agent.documents.yjs.awareness import LEFT, TIMEOUT_S, Awareness, State, decode_states, encode_states
from agent.documents.yjs.content import decode as decode_document
from agent.documents.yjs.content import to_json
from agent.documents.yjs.encoding import MalformedError
from agent.documents.yjs.messages import Kind, decode, encode
from agent.documents.yjs.replica import Replica, load
from agent.documents.yjs.restore import restoring
from agent.documents.yjs.update import merge, parse
from tests.harness.budget import sampled
from tests.harness.rooms.yjs import Yjs

SEEDS = sampled(range(1, 13))


@pytest.fixture(scope="module")
def yjs():
    with Yjs() as process:
        yield process


@pytest.fixture(autouse=True)
def short_runs(monkeypatch):
    monkeypatch.setattr(runs, "RUN_BYTES", 100)
    monkeypatch.setattr("agent.documents.yjs.replica.RUN_BYTES", 100)


def random_updates(yjs, seed, count):
    return [bytes.fromhex(update) for update in yjs.value(f"randomUpdates({seed}, {count})")]


def content(yjs, *updates, view="content"):
    return yjs.value(f"{view}({[update.hex() for update in updates]})")


def collected(replica):
    while replica.collect():
        pass
    return b"".join(replica.diff({}))


def corrupt(rng, data):
    at = rng.randrange(len(data))
    return data[:at] + rng.choice([b"", rng.randbytes(1), bytes([rng.randrange(12)]), b"\xff" * 4]) + data[at + 1 :]


@pytest.mark.parametrize("seed", SEEDS)
def test_any_delivery_order_matches_yjs(yjs, seed):
    rng = random.Random(seed)
    updates = random_updates(yjs, seed, 150)
    shuffled = [*updates, *(merge(map(parse, rng.sample(updates, 10))).encode() for _ in range(5))]
    rng.shuffle(shuffled)
    replica, changes = Replica(), []
    for update in shuffled:
        changes.append(replica.apply(parse(update), keep=True).change.encode())
        if rng.random() < 0.3:
            replica.collect()
    expected, snapshot = content(yjs, *updates), collected(replica)
    assert content(yjs, *changes) == content(yjs, snapshot) == expected
    assert content(yjs, collected(load([parse(merge(map(parse, changes)).encode())]))) == expected
    assert not replica.apply(merge(map(parse, updates))).change
    behind = load(map(parse, updates[:70]))
    assert content(yjs, *updates[:70], b"".join(replica.diff(behind.clocks))) == expected
    python = Doc()
    python.apply_update(snapshot)
    assert str(python.get("text", type=Text)) == "".join(part["insert"] for part in expected[0] if isinstance(part["insert"], str))


@pytest.mark.parametrize("seed", SEEDS)
def test_json_matches_yjs(yjs, seed):
    updates = random_updates(yjs, seed, 200)
    expected = {name: value for name, value in content(yjs, *updates, view="plain").items() if value}
    for source in (updates, [collected(load(map(parse, updates)))]):
        assert json.loads(to_json(decode_document(source), lambda: None)) == expected


@pytest.mark.parametrize("seed", SEEDS)
def test_restore_returns_to_any_version(yjs, seed):
    updates = random_updates(yjs, seed, 150)
    versions = [collected(load(map(parse, updates[:count]))) for count in (60, 0, 120, 60, 150)]
    for client, version in enumerate(versions, 1000):
        current = parse(collected(load(map(parse, updates))))
        assert not parse(restoring(current, current, client, lambda: None))
        updates.append(restoring(current, parse(version), client, lambda: None))
        assert content(yjs, *updates) == content(yjs, version)


@pytest.mark.parametrize("seed", SEEDS)
def test_corrupt_update_is_refused_or_stays_loadable(yjs, seed):
    rng = random.Random(seed)
    replica, changes = Replica(), []
    for update in random_updates(yjs, seed, 100):
        for data in (corrupt(rng, update), corrupt(rng, update), update):
            with suppress(MalformedError):
                changes.append(replica.apply(parse(data)).change.encode())
    snapshot = collected(replica)
    assert load([parse(snapshot)]).clocks == replica.clocks
    with suppress(UnicodeError):
        to_json(parse(snapshot), lambda: None)
    # Content is not compared: Yjs orders well-formed insertions that name false neighbours by their arrival.
    for updates in ([snapshot], changes):
        assert dict(yjs.value(f"[...Y.decodeStateVector(Y.encodeStateVector(load({[data.hex() for data in updates]})))]")) == replica.clocks


def test_snapshot_keeps_edits_that_wait_for_others(yjs):
    updates = random_updates(yjs, 1, 100)
    snapshot = load(map(parse, updates[:40] + updates[50:])).snapshot().encode()
    assert content(yjs, collected(load(map(parse, [snapshot, *updates[40:50]])))) == content(yjs, *updates)


def test_typed_characters_are_joined_and_deleted_ones_dropped(yjs, monkeypatch):
    monkeypatch.undo()
    script = """{
        const doc = new Y.Doc(), text = doc.getText('text'), updates = [];
        doc.on('update', (update) => updates.push(Buffer.from(update).toString('hex')));
        for (const character of 'kept '.repeat(100) + 'secret '.repeat(100)) text.insert(text.length, character);
        text.delete(500, 700);
        updates
    }"""
    snapshot = collected(load(parse(bytes.fromhex(update)) for update in yjs.value(script)))
    assert content(yjs, snapshot)[0] == [{"insert": "kept " * 100}]
    assert len(snapshot) < 600 and b"sec" not in snapshot


def test_ranges_behave_like_sets():
    rng = random.Random(1)
    for _ in range(200):
        sets, bounds = (set(), set()), (ranges.empty(), ranges.empty())
        for members, target in [*zip(sets, bounds, strict=True)] * 8:
            start, length = rng.randrange(60), rng.randrange(1, 6)
            assert ranges.add(target, start, start + length) == (not members.issuperset(range(start, start + length)))
            members.update(range(start, start + length))
        new = ranges.extend(*bounds)
        assert {clock for clock in range(70) if ranges.contains(bounds[0], clock)} == sets[0] | sets[1]
        assert sets[1] - sets[0] <= {clock for clock in range(70) if ranges.contains(new, clock)} <= sets[1]
        assert ranges.total(ranges.within(bounds[1], 10, 30)) == len(sets[1] & {*range(10, 30)})


@pytest.mark.parametrize(
    ("update", "problem"),
    [(b"\1\1\1\0\x08\1\1a\1" + b"\x75\1" * 100_000 + b"\x7e\0", "nested deeper"), (b"\1\1\1\0\x84\1\0\1x\0", "refers to a later")],
    ids=["deep value", "own origin"],
)
def test_an_update_that_would_throw_in_clients_is_refused(update, problem):
    with pytest.raises(MalformedError, match=problem):
        parse(update)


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
