"""What a persona knows that bears on a user's message, and the prompt made from it: the result of `Persona.context`."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from pilotfish.errors import Unavailable


@dataclass(frozen=True, slots=True)
class Fact:
    """A memory, or a piece of lore."""

    id: str
    content: str
    time: float = 0.0
    """When a memory was made, in Unix seconds."""


@dataclass(frozen=True, slots=True)
class Passage:
    """A message on the selected branch of one of the user's chats. A long one is cut to its most relevant part."""

    conversation: str
    id: str
    author: str
    content: str
    time: float
    author_name: str = ""


@dataclass(frozen=True, slots=True)
class Prompt:
    messages: list[Any]
    """In OpenAI's chat format."""
    recalled: str
    """The part of the last user message that precedes the user's own words."""
    told: dict[str, Any]
    """The IDs of its sources. `turn` stores them with the reply, as the metadata `told`."""
    pins_left_out: int
    """How many pinned facts do not fit."""


def _fact(item: Mapping[str, Any]) -> Fact:
    return Fact(item["id"], item["content"], item.get("time", 0.0))


def _passage(item: Mapping[str, Any]) -> Passage:
    return Passage(item["conversation"], item["id"], item["author"], item["content"], item["time"], item.get("author_name", ""))


@dataclass(frozen=True, slots=True)
class Context:
    """Each list has its best first."""

    lore: list[Fact]
    memories: list[Fact]
    passages: list[Passage]
    pins: list[Fact] = field(default_factory=list)
    mood: dict[str, float] = field(default_factory=dict)
    relationship: dict[str, float] = field(default_factory=dict)
    _prompt: Prompt | None = field(default=None, repr=False)

    @property
    def prompt(self) -> Prompt:
        """Raises Unavailable if the agent has assembled none."""
        if self._prompt is None:
            detail = "the agent has sent no prompt: it could not read the character, it is too old, or `prompt` was false"
            raise Unavailable(detail, "no_prompt")
        return self._prompt

    @property
    def messages(self) -> list[Any]:
        """The whole prompt, in OpenAI's chat format."""
        return self.prompt.messages

    @classmethod
    def of(cls, response: Mapping[str, Any]) -> "Context":
        prompt = response.get("prompt")
        return cls(
            list(map(_fact, response["lore"])),
            list(map(_fact, response["memories"])),
            list(map(_passage, response["passages"])),
            list(map(_fact, response.get("pins", ()))),
            response.get("mood", {}),
            response.get("relationship", {}),
            prompt and Prompt(prompt["messages"], prompt["recalled"], prompt["told"], prompt["pins_left_out"]),
        )
