"""A partitioned store, which loads only some events, gives the same documents as one that holds them whole."""

from contextlib import suppress
from functools import partial
from random import Random

import pytest

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.entries import Entry
from agent.documents.crdt.partial import Selection
from agent.documents.engine.jobs import Job, Phase
from agent.documents.keys import DocumentKey
from agent.documents.replica import Write
from agent.documents.store import Need
from pilotfish import Update
from tests.documents.sim.world import World
from tests.harness.budget import examples
from tests.harness.documents.edits import edit_of, rendered, selection_of

KEY = DocumentKey("c", "d")
PATHS = ("log", "log", "map.log", "other")


def random_update(random):
    update = Update()
    for _ in range(random.randint(1, 3)):
        path, roll = random.choice(PATHS), random.random()
        if roll < 0.85:
            update.append(
                path, random.randrange(100), id=random.choice(("", str(random.randrange(30)))), keep=random.choice((0, 0, 8, 8, 5))
            )
        elif roll < 0.9:
            update.remove(random.choice((path, "map")))
        else:
            update.set(random.choice(("name", "map.name", path)), random.randrange(3))
    return update


@pytest.mark.parametrize("seed", range(examples(25)))
def test_batches_equal_edits_of_the_whole_document(tmp_path, seed):
    random, whole = Random(seed), Document()
    with World(tmp_path, seed) as world:
        node = world.start("eu/1")
        for step in range(40):
            updates = [random_update(random) for _ in range(random.randint(1, 3))]
            writes = [Write(edit_of(update), selection=selection_of(update)) for update in updates]
            node.store.documents.clear()
            node.engine.transact(
                [Job(lambda w=w: node.replica(KEY).write(KEY, w), Phase.WRITE, object(), Need(KEY, w.selection)) for w in writes]
            )
            for number, write in enumerate(writes):
                with suppress(EditError):
                    with Editor(whole, "a", step * 3 + number + 1, whole.stamp + 1) as editor:
                        write.edit(editor)
                    whole.apply(editor.adds.values(), editor.removes)
            count = random.randint(1, 9)

            def tail(document, count=count):
                return [event.value for event in document.latest_events(("log",), count)]

            node.store.documents.clear()
            need = Need(KEY, Selection().add(("log",), newest=random.choice((count, count, 1))))
            assert node.transact(lambda: node.replica(KEY).inspect(KEY, tail), Phase.READ, need) == tail(whole)
            assert node.read(KEY) == (rendered(whole)[0] or {})


def test_append_reads_the_same_at_any_length(tmp_path):
    with World(tmp_path) as world:
        writer, follower = world.start("eu/1"), world.start("us/1")
        world.run(1)
        rows = []
        for length in (20, 200):
            key, update = DocumentKey("c", str(length)), Update()
            for number in range(length):
                update.append("log", number)
            writer.write(key, update)
            world.run(0.4)
            for node in (writer, follower):
                node.store.documents.clear()
                node.database.entries_read = 0
            writer.write(key, Update().append("log", "new", id="new", keep=length))
            world.run(0.4)
            rows.append((writer.database.entries_read, follower.database.entries_read))
            assert follower.read(key)["log"] == [*range(1, length), "new"]
        assert rows == [(1, 1), (1, 1)]


@pytest.mark.parametrize("seed", range(examples(5)))
def test_concurrent_versions_need_no_whole_log(tmp_path, seed):
    random, log = Random(seed), ("log",)

    def append(editor, names):
        for name in names:
            editor.stamp += 1
            editor.append(log, name, name)

    def edit(editor, name):
        editor.replace_event(editor.document.find_event(log, name)[0], random.random(), "")

    with World(tmp_path, seed) as world:
        eu, us = world.start("eu/1"), world.start("us/1")
        world.run(1)
        eu.write(KEY, partial(append, names=list(map(str, range(300)))))
        world.run(1)
        world.isolate("eu/1")
        edited = random.sample(["0", "150", "297", "298", "299"], 3)
        for node in (eu, us):
            for name in edited:
                node.write(KEY, partial(edit, name=name))
            node.write(KEY, partial(append, names=random.sample("abcde", 3)))
        world.heal(2)
        middle = min(eu.replica(KEY).document(KEY).find_event(log, "298"), key=Entry.order)

        def read():
            replica = eu.replica(KEY)
            pages = replica.events_before(KEY, middle, 3), replica.events_after(KEY, middle, 4)
            latest = replica.inspect(KEY, lambda document: document.latest_events(log, 5))
            return latest, [[sorted(versions, key=Entry.order) for versions in page] for page in pages]

        of_whole = eu.transact(read, Phase.READ, Need(KEY))
        eu.store.documents.clear()
        eu.database.entries_read = 0
        assert eu.transact(read, Phase.READ, Need(KEY, Selection().add(log, newest=5))) == of_whole
        assert eu.database.entries_read < 100


@pytest.mark.parametrize("seed", range(examples(10)))
def test_the_cached_part_of_a_log_follows_every_change(tmp_path, seed):
    random, log = Random(seed), ("log",)
    values = dict.fromkeys(map(str, range(100)), b"0")

    def put(editor, name, value):
        if found := editor.document.find_event(log, name):
            editor.replace_event(found[0], value, "")
        else:
            editor.stamp += 1
            editor.append(log, value, name)

    def drop(editor, name):
        editor.drop(editor.document.find_event(log, name))

    def need(name):
        return Need(KEY, Selection().add(log, keys=[name], newest=1))

    def write(name, edit):
        node.transact(lambda: node.replica(KEY).write(KEY, Write(edit)), Phase.WRITE, need(name))

    def read(name):
        def view(document):
            assert len(document.entries) < 20, "the whole log was loaded"
            return [event.value for event in document.find_event(log, name)], document.latest_events(log, 1)[0].key

        return node.transact(lambda: node.replica(KEY).inspect(KEY, view), Phase.READ, need(name))

    with World(tmp_path, seed) as world:
        node = world.start("eu/1")
        node.write(KEY, lambda editor: [put(editor, name, 0) for name in values])
        node.store.documents.clear()
        for step in range(60):
            name, other = random.choices(["50", "99", "new"], k=2)
            if random.random() < 0.3:
                write(name, partial(drop, name=name))
                values.pop(name, None)
            else:
                write(name, partial(put, name=name, value=step))
                values[name] = b"%d" % step
                node.database.entries_read = 0
                assert read(name)[0] == [values[name]] and node.database.entries_read == 0
            assert read(other) == ([values[other]] if other in values else [], list(values)[-1])


def test_a_removal_in_steps_does_not_look_up_its_earlier_steps_again(tmp_path):
    def remove(entry_ids):
        replica = node.replica(KEY)
        replica.load(KEY)
        selection = Selection()
        selection.ids.update(entry_ids)
        document = replica.load(KEY, selection)
        replica.write(KEY, Write(partial(Editor.drop, entries=[document.entries[one] for one in entry_ids])))
        return len(document.selection.ids)

    with World(tmp_path) as world:
        node = world.start("eu/1")
        node.write(KEY, lambda editor: [editor.append(("log",), number, str(number)) for number in range(200)])
        stored = list(node.replica(KEY).document(KEY).entries)
        node.store.documents.clear()
        assert [node.transact(partial(remove, stored[start : start + 50]), Phase.WRITE) for start in (0, 50, 100)] == [50, 50, 50]
