"""Joining states is commutative, associative and idempotent, and equals applying the changes in any causal order."""

from contextlib import suppress
from random import Random

import pytest

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.entries import Change
from agent.documents.replication.core.clock import EMPTY, is_next
from pilotfish import Update
from tests.harness.budget import examples
from tests.harness.documents.edits import edit_of, random_edit, rendered


class State:
    def __init__(self, entries=(), clock=EMPTY, stamp=0):
        self.document, self.clock, self.stamp = Document(entries), clock, stamp

    def write(self, origin, edit, skew=1):
        sequence, stamp = self.clock.seen.get(origin, 0) + 1, self.stamp + skew
        with Editor(self.document, origin, sequence, stamp) as editor:
            (edit_of(edit) if isinstance(edit, Update) else edit)(editor)
        change = Change("c", "d", origin, sequence, self.clock.heads, stamp, 0.0, [*editor.adds.values()], [*editor.removes])
        self.apply(change)
        return change

    def apply(self, change):
        self.document.apply(change.adds, change.removes)
        self.clock, self.stamp = self.clock.advance(change), max(self.stamp, change.stamp)

    def __or__(self, other):
        joined = State(self.document.entries.values(), self.clock.join(other.clock), max(self.stamp, other.stamp))
        joined.document.join(self.clock.seen, other.document.entries.values(), other.document.entries, other.clock.seen)
        return joined

    def summary(self):
        return self.document.entries, self.document.conflicts, self.document.size, self.clock, rendered(self.document)


def diverged(random):
    states, changes = {name: State() for name in "abc"}, []
    for _ in range(random.randint(5, 60)):
        name = random.choice("abc")
        if random.random() < 0.25:
            states[name] |= states[random.choice("abc")]
        with suppress(EditError):
            changes.append(states[name].write(name, random_edit(random), random.choice((1, 1, 50))))
    return states.values(), changes


def test_join_is_a_semilattice():
    for seed in range(examples(500)):
        (a, b, c), _ = diverged(Random(seed))
        assert (a | b).summary() == (b | a).summary(), seed
        assert ((a | b) | c).summary() == (a | (b | c)).summary(), seed
        assert (a | a).summary() == a.summary(), seed


def test_any_causal_order_equals_the_join():
    for seed in range(examples(500)):
        random, state = Random(seed), State()
        (a, b, c), changes = diverged(random)
        while ready := [change for change in changes if is_next(state.clock.seen, change)]:
            state.apply(random.choice(ready))
        assert state.summary() == (a | b | c).summary(), seed


def bounded(by):
    return Update().increment("f", by, min=-1, max=1)


def merged(state, left, right):
    """The state after two concurrent updates, of which the right one is later."""
    other = state | state
    state.write("b", left)
    other.write("a", right, skew=2)
    return state | other


CONCURRENT = {
    "last writer wins": (Update().set("f", 0), Update().set("f", 1), Update().set("f", 2), 2),
    "increments add up": (Update().increment("f", 5), Update().increment("f", 2), Update().increment("f", -3), 4),
    "add wins": (Update().add("f", 1), Update().add("f", 1), Update().discard("f", 1), [1]),
    "new map key survives removal": (Update().set("f.old", 1), Update().set("f.new", 2), Update().remove("f"), {"new": 2}),
    "event ID appears once": (Update().append("f", 0), Update().append("f", 1, id="x"), Update().append("f", 2, id="x"), [0, 1]),
    "text counts code points": (
        Update().splice_text("f", insert="A😀B"),
        Update().splice_text("f", 2, insert="X"),
        Update().splice_text("f", 0, delete=1),
        "😀XB",
    ),
    "removed counter stays removed": (Update().increment("f", 5), Update().remove("f"), Update().increment("f"), None),
    "deleted fields stay deleted": (Update().set("f.old", 1), Editor.delete, Update().set("f.new", 2), {"new": 2}),
    "deleted text stays deleted": (Update().splice_text("f", insert="a"), Editor.delete, Update().splice_text("f", insert="b"), None),
    "saturated counter still falls": (bounded(2), bounded(0.5), bounded(-0.25), 0.75),
}


@pytest.mark.parametrize(("base", "left", "right", "expected"), CONCURRENT.values(), ids=CONCURRENT)
def test_concurrent_updates(base, left, right, expected):
    state = State()
    state.write("a", base)
    assert rendered(merged(state, left, right).document) == [None if expected is None else {"f": expected}, []]


@pytest.mark.parametrize(("by", "expected"), [(-0.1, 0.8), (0.1, 1)])
def test_concurrent_overshoot_is_clipped_once(by, expected):
    overshot = merged(State(), bounded(0.7), bounded(0.7))
    assert rendered(overshot.document)[0] == {"f": 1}
    assert rendered(merged(overshot, bounded(by), bounded(by)).document)[0] == {"f": expected}


def test_type_conflict_is_reported():
    value, (conflict,) = rendered(merged(State(), Update().set("f", "text"), Update().set("f.g", 1)).document)
    assert (value, conflict["values"]) == ({"f": {"g": 1}}, ["text", {"g": 1}])


def test_text_and_lists_match_python_through_compaction():
    random, state, model = Random(1), State(), []
    for _ in range(300):
        index = random.randint(0, len(model))
        delete, insert = min(random.randrange(3), len(model) - index), random.choices("aé😀\n", k=random.randrange(4))
        update = Update().splice_text("text", index, delete=delete, insert="".join(insert))
        state.write(random.choice("ab"), update.splice_list("list", index, delete=delete, insert=insert))
        model[index : index + delete] = insert
    assert rendered(state.document)[0] == {"text": "".join(model), "list": model}
    assert len(state.document.entries) <= 130


def test_concurrent_compactions_keep_all_text():
    random, states = Random(2), {name: State() for name in "abc"}
    characters = [chr(0x1F300 + number) for number in range(400)]
    for character in characters:
        name = random.choice("abc")
        if random.random() < 0.1:
            states[name] |= states[random.choice("abc")]
        states[name].write(name, Update().splice_text("text", random.choice((0, None)), insert=character))
    assert sorted(rendered((states["a"] | states["b"] | states["c"]).document)[0]["text"]) == characters
