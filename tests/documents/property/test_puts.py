"""A put's shortcuts give what removing every field and writing it again gives."""

from contextlib import suppress
from copy import deepcopy
from functools import partial
from random import Random

import pytest

from agent.documents.crdt import plain
from agent.documents.crdt.conditions import etag
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.entries import Change
from agent.documents.replication.core.clock import EMPTY
from tests.harness.budget import examples
from tests.harness.documents.edits import random_edit, rendered

SUBJECTS = ("", "", "ann", "bob")
NAMES = ("register", "counter", "set", "map", "any", "below")
VALUES = (0, 1, 1.0, True, None, "1", [], [1], [1, 2], {}, {"": 1})


def put_every_field(editor, value):
    plain.put_fields(editor, (), value, {}, claims=False)
    editor.keep_if_empty()


class Replica:
    """With `shortcuts`, it writes as an agent does. Without, it restores the document after each edit, and applies the change."""

    def __init__(self, name, *, shortcuts):
        self.name = name
        self.shortcuts = shortcuts
        self.document = Document()
        self.clock = EMPTY

    def write(self, edit, subject, now):
        sequence = self.clock.seen.get(self.name, 0) + 1
        with Editor(self.document, self.name, sequence, now, subject) as editor:
            edit(editor)
            if self.shortcuts:
                editor.keep_if_final()
        change = Change("c", "d", self.name, sequence, self.clock.heads, now, 0.0, [*editor.adds.values()], [*editor.removes])
        if not editor.is_kept:
            self.document.apply(change.adds, change.removes)
        self.clock = self.clock.advance(change)
        return change

    def put(self, value, subject="", now=1, *, is_only_writer=False):
        if self.shortcuts:
            return self.write(partial(plain.put, value=value, resolvers={}, is_only_writer=is_only_writer), subject, now)
        return self.write(partial(put_every_field, value=value), subject, now)

    def pull(self, other):
        self.document.join(self.clock.seen, list(other.document.entries.values()), other.document.entries, other.clock.seen)
        self.clock = self.clock.join(other.clock)

    def observed(self):
        """What readers and each subject's export show."""
        document = self.document
        assert (rendered(document), document.size) == (rendered(rebuilt := Document(document.entries.values())), rebuilt.size)
        owned = sorted((entry.subject, entry.path, entry.kind) for entry in document.root.walk() if entry.subject)
        return repr(rendered(document)), document.exists, owned


def changed(value, random):
    """The value, as an application would write it back."""
    value = deepcopy(value or {})
    for _ in range(random.randrange(4)):
        parent = value
        while isinstance(child := parent.get(name := random.choice(NAMES)), dict) and random.random() < 0.8:
            parent = child
        if random.random() < 0.2:
            parent.pop(name, None)
        else:
            parent[name] = deepcopy(random.choice([*VALUES, {"any": 1, "map": {"below": 2}}]))
    return value


def step(replica, seed, now, *, is_only_writer):
    random = Random(seed)
    subject = random.choice(SUBJECTS)
    with suppress(EditError):
        if random.random() < 0.6:
            replica.put(changed(rendered(replica.document)[0], random), subject, now, is_only_writer=is_only_writer)
        else:
            replica.write(random_edit(random), subject, now)


@pytest.mark.parametrize("steps_alone", [0, 15])
def test_shortcuts_change_no_result_of_concurrent_writes(steps_alone):
    """The first replica is alone for some steps, and the others copy it before they write."""
    for seed in range(examples(150)):
        random = Random(seed)
        fast, reference = worlds = [[Replica(name, shortcuts=shortcuts) for name in "abc"] for shortcuts in (True, False)]
        for now in range(1, 40):
            is_alone = now <= steps_alone
            writer, source = (0, 0) if is_alone else (random.randrange(3), random.randrange(6))
            for world in worlds:
                if source < 3:
                    world[writer].pull(world[source])
                step(world[writer], f"{seed}/{now}", now, is_only_writer=is_alone)
                for other in world[1:] if now == steps_alone else ():
                    other.pull(world[0])
            assert fast[writer].observed() == reference[writer].observed(), (seed, now)


def test_the_only_writer_stores_only_what_has_changed():
    replica = Replica("a", shortcuts=True)
    replica.put({"name": "Ann", "items": {"sword": 1, "shield": 1, "tags": ["new"]}})
    change = replica.put({"name": "Ann", "items": {"sword": 2, "shield": 1, "tags": ["new"]}}, now=2, is_only_writer=True)
    assert ([entry.path for entry in change.adds], len(change.removes)) == ([("items", "sword")], 1)


def test_every_put_of_the_only_writer_gives_a_new_entity_tag():
    replica = Replica("a", shortcuts=True)
    values = [{"a": 1}, {"a": 1}, {"a": 1, "b": 2}, {"a": 1}]
    tags = set()
    for now, value in enumerate(values, 1):
        replica.put(value, now=now, is_only_writer=True)
        tags.add(etag(replica.document))
    assert len(tags) == len(values)


def test_the_only_writer_keeps_no_entry_that_an_erasure_will_remove():
    replica = Replica("a", shortcuts=True)
    (due,) = replica.put({"name": "Ann"}, "ann").adds

    def put_again(editor):
        editor.due_for_erasure = {due.path: [due]}
        plain.put(editor, {"name": "Ann", "level": 1}, {}, is_only_writer=True)

    assert replica.write(put_again, "ann", 2).removes == [due.id]
    assert rendered(replica.document)[0] == {"name": "Ann", "level": 1}
