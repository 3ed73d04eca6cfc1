"""Whatever was written before, an erasure removes exactly one subject's values, and its export holds exactly those.

Every value names its owner, as in `ann:17`, so the test needs no model of the rules.
"""

import re
from collections import Counter
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random

import pytest

from agent.documents.crdt import plain
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import EditError, Editor
from pilotfish import Update
from tests.harness.budget import examples
from tests.harness.documents.edits import edit_of, rendered

USERS = ("ann", "bob", "eve")


class Shared:
    def __init__(self):
        self.document, self.sequence = Document(), 0

    def write(self, edit, subject="", origin="a", **options):
        self.sequence += 1
        with Editor(self.document, origin, self.sequence, self.sequence, subject, **options) as editor:
            (edit_of(edit) if isinstance(edit, Update) else edit)(editor)
        self.document.apply(editor.adds.values(), editor.removes)

    def put(self, value, subject=""):
        self.write(partial(plain.put, value=value, resolvers={}), subject)

    def patch(self, changes, subject=""):
        self.write(partial(plain.patch, changes=changes, resolvers={}), subject)

    @property
    def value(self):
        return rendered(self.document)[0] or {}

    def entries_of(self, subject):
        return [entry for entry in self.document.root.walk() if entry.subject == subject]

    def export(self, subject):
        return rendered(Document(self.entries_of(subject)))[0] or {}

    def erase(self, subject):
        self.write(partial(Editor.erase, entries=self.entries_of(subject)))


def tokens(value):
    return Counter(re.findall(r"\w*:\d+", str(value)))


def random_write(shared, random, numbers, gold):
    subject = random.choice(("", *USERS))
    name = random.choice(("list", "other", "name"))
    path = random.choice(((name,), ("map", name)))
    value = shared.value
    parent = value.setdefault("map", {}) if len(path) == 2 else value
    current = parent.get(name)

    def fresh(owner=subject):
        return f"{owner}:{next(numbers)}"

    def store(changed):
        """Write a changed value back in one of the three ways."""
        parent[name] = changed
        patch = {"map": {name: changed}} if len(path) == 2 else {name: changed}
        is_repeated = changed == current  # only a replacement may repeat a value that has no owner without taking it
        way = "put" if is_repeated else random.choice(("put", "patch", "set"))
        if way == "set":
            shared.write(Update().set(path, changed), subject)
        else:
            getattr(shared, way)(value if way == "put" else patch, subject)

    def corrected(old):
        return fresh(subject or old.partition(":")[0])

    match random.choice(("store", "store", "correct", "add", "repeat", "discard", "append", "increment", "remove")):
        case "store" if name == "name":
            store(corrected(current or ":"))
        case "store":
            kept = random.sample(current or [], len(current or []))
            store(kept + [fresh() for _ in range(random.randrange(3))])
        case "correct" if name != "name" and current:
            store([corrected(current[0]), *current[1:]])
        case "add" if name != "name":
            shared.write(Update().add(path, fresh()), subject)
        case "repeat" if name != "name" and current:
            shared.write(Update().add(path, random.choice(current)))
        case "discard" if name != "name" and current:
            shared.write(Update().discard(path, random.choice(current)), subject)
        case "append" if name != "name":
            shared.write(Update().append(path, fresh(), keep=5), subject)
        case "increment" if not gold:
            shared.patch({"gold": 500}, subject)
            gold[subject] += 500
        case "increment":
            shared.write(Update().increment("gold", 5), subject, random.choice("ab"))
            gold[subject] += 5
        case "remove":
            shared.write(Update().remove(path), subject)


def test_erasure_removes_exactly_the_subjects_values():
    for seed in range(examples(300)):
        random, shared, numbers, gold = Random(seed), Shared(), count(), Counter()
        for _ in range(3):
            for _ in range(random.randint(3, 20)):
                with suppress(EditError):  # the field has another type
                    random_write(shared, random, numbers, gold)
            user, before = random.choice(USERS), tokens(shared.value)
            own = Counter({token: number for token, number in before.items() if token.startswith(user)})
            assert tokens(shared.export(user)) == own, seed
            assert shared.export(user).get("gold", 0) == gold.pop(user, 0), seed
            shared.erase(user)
            assert tokens(shared.value) == before - own, seed
            assert shared.value.get("gold", 0) == gold.total(), seed
            assert not any(f"{user}:" in f"{entry.key}{entry.value}" for entry in shared.document.entries.values()), seed


def test_member_stays_until_everyone_who_added_it_is_erased():
    shared = Shared()
    for user in ("ann", "bob"):
        shared.write(Update().add("tags", "red"), user)
    shared.erase("bob")
    assert shared.value == {"tags": ["red"]}
    shared.erase("ann")
    assert shared.value == {}


def test_owned_value_can_become_a_map_and_keeps_its_owner():
    shared = Shared()
    shared.put({"stats": None}, "ann")
    shared.put({"stats": {"wins": 1}})
    shared.write(Update().increment("stats.wins"), "ann")
    assert shared.export("ann") == {"stats": {"wins": 2}}


def test_owner_of_an_empty_array_does_not_own_what_others_put_in_it():
    shared = Shared()
    shared.put({"members": []}, "ann")
    shared.put({"members": ["bob"]})
    assert shared.export("ann") == {}
    shared.erase("ann")
    assert shared.value == {"members": ["bob"]}


def test_text_takes_a_subject_only_in_its_own_document():
    shared, edit = Shared(), Update().splice_text("diary", insert="Dear")
    with pytest.raises(EditError, match="own documents"):
        shared.write(edit, "ann")
    shared.write(edit, "ann", owns_document=True)
    assert shared.value == {"diary": "Dear"}
