"""What a persona knows that bears on a user's message: the result of `Persona.context`."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Fact:
    """A memory, or a piece of lore."""

    id: str
    content: str


@dataclass(frozen=True, slots=True)
class Passage:
    """A message on the selected branch of one of the user's chats. A long one is cut to its most relevant part."""

    conversation: str
    id: str
    author: str
    content: str
    time: float
    author_name: str = ""


def _passage(item: Mapping[str, Any]) -> Passage:
    return Passage(item["conversation"], item["id"], item["author"], item["content"], item["time"], item.get("author_name", ""))


@dataclass(frozen=True, slots=True)
class Context:
    """Each list has its best first."""

    lore: list[Fact]
    memories: list[Fact]
    passages: list[Passage]

    @classmethod
    def of(cls, response: Mapping[str, Any]) -> "Context":
        return cls(
            [Fact(one["id"], one["content"]) for one in response["lore"]],
            [Fact(one["id"], one["content"]) for one in response["memories"]],
            list(map(_passage, response["passages"])),
        )
