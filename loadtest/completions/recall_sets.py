"""Builds the test sets of `recall` from LoCoMo, PrefEval and a list of changed facts."""

import gzip
import json
import re
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from loadtest.harness.data_sets import require

CHANGED_FACTS = Path(__file__).with_name("changed_facts.txt")
CHANGES_PER_HISTORY = 8
SCENE = (
    "*Evening light slants through the kitchen window as I set down my bag and kick off my shoes. A kettle murmurs on the stove, and the "
    "neighbour's dog barks at children playing in the street. I find two mugs, slice what is left of the cake, and carry it all to the "
    "table, pushing aside a pile of books and letters. Music drifts up from the shop below. It has been a long week, and my back aches "
    "from the walk home through the park. I sink into the chair, tuck one foot under me, and smile at my old friend.*"
)


class Message(NamedTuple):
    is_user: bool
    text: str


class Question(NamedTuple):
    text: str
    evidence: list[str]
    """The texts that should reach the prompt."""


class History(NamedTuple):
    """One user's chats, oldest first."""

    chats: list[list[Message]]
    questions: list[Question]


def _load(path: Path) -> Any:
    return json.loads(gzip.decompress(require(path).read_bytes()))


def _speakers(turns: list[list[str]]) -> list[str]:
    return list(dict.fromkeys(text.partition(":")[0] for _, text in turns))


def _without_names(text: str, speakers: list[str]) -> str:
    """Removes the speaker's label, and the names by which the two address each other."""
    names = "|".join(speakers)
    return " ".join(re.sub(rf",? ?\b({names})\b(?!')", "", text.partition(": ")[2]).split())


def _in_first_person(question: str, user: str, other: str) -> str:
    for name, pronoun, possessive in ((user, "I", "my"), (other, "you", "your")):
        question = re.sub(rf"\b{name}'s?", possessive, question)
        question = re.sub(rf"\b{name}\b", pronoun, question)
    return question


def _chats(turns: list[list[str]]) -> list[list[Message]]:
    speakers = _speakers(turns)
    sessions = groupby(turns, key=lambda turn: turn[0].partition(":")[0])
    return [[Message(text.startswith(speakers[0]), _without_names(text, speakers)) for _, text in said] for _, said in sessions]


def locomo(folder: Path) -> Iterator[History]:
    for conversation in _load(folder / "locomo-half.json.gz").values():
        speakers = _speakers(conversation["turns"])
        texts = {name: _without_names(text, speakers) for name, text in conversation["turns"]}
        questions = [
            Question(_in_first_person(text, *speakers), [texts.get(name, name) for name in dict.fromkeys(evidence)])
            for text, evidence in conversation["questions"]
        ]
        yield History(_chats(conversation["turns"]), questions)


def long_posts(folder: Path) -> Iterator[History]:
    """Every fourth question of `locomo`, after a scene with everyday words."""
    for history in locomo(folder):
        yield History(history.chats, [Question(f"{SCENE} {one.text}", one.evidence) for one in history.questions[::4]])


def _backgrounds(folder: Path, count: int) -> Iterator[list[list[Message]]]:
    conversations = list(_load(folder / "locomo-half.json.gz").values())
    return (_chats(conversations[number % len(conversations)]["turns"]) for number in range(count))


def _plant(text: str, chats: list[list[Message]], random: Random) -> None:
    chat = random.choice(chats)
    chat.insert(random.randrange(len(chat) + 1), Message(is_user=True, text=text))


def preferences(folder: Path) -> Iterator[History]:
    """Each history has one preference of each topic."""
    random = Random(1)
    rounds = list(zip(*_load(folder / "prefeval-part.json.gz").values(), strict=True))
    for pairs, chats in zip(rounds, _backgrounds(folder, len(rounds)), strict=True):
        for preference, _ in pairs:
            _plant(preference, chats, random)
        yield History(chats, [Question(request, [preference]) for preference, request in pairs])


def changed_facts(folder: Path) -> Iterator[History]:
    """A fact is in the first half of the chats, and its change in the second. Each is tried in two histories."""
    random = Random(1)
    changes = [line.split(" | ") for line in CHANGED_FACTS.read_text().splitlines() if not line.startswith("#")]
    groups = [changes[start : start + CHANGES_PER_HISTORY] for start in range(0, len(changes), CHANGES_PER_HISTORY)]
    groups += reversed(groups)
    for group, chats in zip(groups, _backgrounds(folder, len(groups)), strict=True):
        middle = len(chats) // 2
        for _, old, new in group:
            _plant(old, chats[:middle], random)
            _plant(new, chats[middle:], random)
        yield History(chats, [Question(question, [new]) for question, _, new in group])


SETS = {"locomo": locomo, "long posts": long_posts, "preferences": preferences, "changed facts": changed_facts}
