"""A partition's position tells other owners whether their copies are current."""

from random import Random

from agent.documents.keys import PREFIXES
from agent.documents.replication.core.marks import GROUPS_MAX, ChangeMarks, group_of
from agent.documents.stored_names import CACHED_BY_ALL_OWNERS
from agent.roleplay.chat.personas.model import COLLECTION, SHARED_CHARACTERS


def test_lore_is_one_group_apart_from_the_mood_and_from_users():
    assert {COLLECTION, SHARED_CHARACTERS} == CACHED_BY_ALL_OWNERS
    lore = group_of(COLLECTION, "mira/memories")
    assert group_of(COLLECTION, "mira/memories/a") == group_of(COLLECTION, "mira/memories/b") == lore
    assert len({lore, group_of(COLLECTION, "mira"), group_of(SHARED_CHARACTERS, "mira"), group_of(COLLECTION, "sage/memories")}) == 4
    assert group_of(COLLECTION, PREFIXES[3] + "mira/memories/a") is None
    assert group_of("saves", "mira") is None


def test_marks_stay_few_and_never_hide_a_change():
    random = Random(1)
    marks = ChangeMarks(1)
    changed_at = {}
    for number in range(2, 500):
        changed = random.sample(range(30), random.choice([1, 1, 1, 2, 12]))
        changed_at |= dict.fromkeys(changed, number)
        marks = marks.after(number, changed)
        assert len(marks.groups) <= GROUPS_MAX
        assert all(last <= marks.changed_at(group) <= number for group, last in changed_at.items())


def test_a_group_that_keeps_changing_leaves_the_others_current():
    marks = ChangeMarks(1).after(2, [7])
    for number in range(3, 100):
        marks = marks.after(number, [8])
    assert (marks.changed_at(7), marks.changed_at(8), marks.changed_at(9)) == (2, 99, 1)
