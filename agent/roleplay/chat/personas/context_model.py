"""The request and response of `POST /v1/personas/NAME/context`."""

from collections.abc import Awaitable, Callable
from typing import Annotated, Final, NamedTuple

from msgspec import Meta, Struct

from agent.roleplay.chat.personas.model import Content, Metadata, Name
from agent.roleplay.chat.personas.stories import MEMORY_KEY, Reach, StoryName, story_of

TRANSCRIPT_MESSAGES_MAX: Final = 20_000
ALIGNED_MESSAGES: Final = 100
"""Only this many of a transcript's latest messages are compared with the stored chat."""


class ContextQuery(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    user: Name
    query: Content = ""
    bytes: Annotated[int, Meta(ge=0, le=128_000)] = 0
    """About how much text to return of each kind."""
    fingerprints: Annotated[list[Annotated[int, Meta(ge=0, lt=2**32)]], Meta(max_length=TRANSCRIPT_MESSAGES_MAX)] = []
    """Of the messages that the prompt already has; see `fingerprints.py`."""
    conversation: Annotated[str, Meta(max_length=200, pattern=r"^[^\x00]*$")] = ""
    """The only one that `chats` may name for its texts."""
    story: StoryName = ""
    """Empty: the chats outside any story."""
    remember: Reach | None = None
    """Quote from the chats of `story`, from `all` the user's chats, or only from the `chat` that `conversation` names.
    The default is the character's setting."""

    def includes(self, conversation: str) -> bool:
        if self.remember == "chat" and (self.conversation or self.bytes):
            return conversation == self.conversation
        return self.remember == "all" or story_of(conversation) == self.story

    def includes_memory(self, metadata: Metadata | None) -> bool:
        return self.remember == "all" or (metadata or {}).get(MEMORY_KEY, self.story) == self.story


class Fact(Struct, frozen=True):
    id: str
    content: str


class Passage(Struct, frozen=True):
    conversation: str
    id: str
    author: str
    content: str
    time: float
    order: int
    """Sorts like its conversation."""
    author_name: str = ""
    has_document: bool = False
    """The message seems to start with an attached file, so these may not be its author's own words."""
    on_other_branch: bool = False
    """Its branch is not the selected one, but the user's client may keep it as a chat of its own."""


class SimilarChat(Struct, frozen=True):
    conversation: str
    depth: int
    """About how many of its latest messages include all that match a fingerprint. 0 for one that is only recent."""


class Context(Struct, frozen=True):
    """Each list has its best first."""

    lore: list[Fact] = []
    memories: list[Fact] = []
    passages: list[Passage] = []
    chats: list[SimilarChat] = []


class Search(NamedTuple):
    """The first half of a query's work, which is all that storing a turn needs."""

    chats: list[SimilarChat]
    recall: Callable[[ContextQuery], Awaitable[Context]]
    """Does the rest, for a query with the same text."""
