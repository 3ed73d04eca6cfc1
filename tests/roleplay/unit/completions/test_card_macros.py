"""A card's macros are expanded as version 3 of its specification describes."""

import pytest

from pilotfish.cards import Card

CARD = Card("Mira", "", [], [])


@pytest.mark.parametrize(
    ("text", "possible"),
    [
        ("{{random:a,b}}", {"a", "b"}),
        ("{{Pick::a, b::c}}", {"a, b", "c"}),
        ("{{random:a\\,b,{{char}}}}", {"a,b", "Mira"}),
        ("{{roll:d3}}", {"1", "2", "3"}),
        ("{{// a note}}Hi{{comment: more}}{{hidden_key:door}}", {"Hi"}),
        ("{{reverse:abc}}", {"cba"}),
        ("{{roll:many}} {{unknown}} {{random:a", {"{{roll:many}} {{unknown}} {{random:a"}),
    ],
)
def test_macro(text, possible):
    assert {CARD.fill(text, f"user {number}") for number in range(50)} == possible


def test_a_users_name_stays_text_and_their_prompt_stays_the_same():
    assert CARD.fill("{{user}}", "{{random:a,b}}") == "{{random:a,b}}"
    assert len({CARD.fill("{{roll:1000}}", "Ann") for _ in range(5)}) == 1
