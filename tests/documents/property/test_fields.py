"""A field holds what was added and not removed, whether it keeps that as one register or in its slots."""

from random import Random

import pytest

from agent.documents.crdt.document import Field
from agent.documents.crdt.entries import Entry, Kind
from tests.harness.budget import examples

KINDS = (Kind.REGISTER, Kind.REGISTER, Kind.REGISTER, Kind.SET)


@pytest.mark.parametrize("seed", range(examples(10)))
def test_a_field_matches_a_list_of_its_entries(seed):
    rng = Random(seed)
    field, held = Field(), []
    for number in range(200):
        if rng.random() < len(held) / 3:
            entry = held.pop(rng.randrange(len(held)))
            others = field.remove(entry)
        else:
            entry = Entry(("a", number, 0), rng.choice(KINDS), ("name",), rng.choice(["", "json"]), b"1", number, number)
            others = field.add(entry)
            held.append(entry)
        assert others == sum((one.kind, one.key) == (entry.kind, entry.key) for one in held if one is not entry)
        assert sorted(field.walk(), key=Entry.order) == held
        assert set(field.slots) == {one.kind for one in held}
        assert field.has_conflict() == (len(field.slots) > 1)
        assert field.has_entries == bool(held)
        is_one_register = [one.kind for one in held] == [Kind.REGISTER]
        assert field.register == (held[0] if is_one_register else None)
    assert not Field().slots
