"""The request and response of `POST /v1/personas/NAME/context`."""

from collections.abc import Awaitable, Callable
from typing import Annotated, Any, Final, NamedTuple

from msgspec import Meta, Struct

from agent.roleplay.chat.personas.model import Content, Metadata, Name, Payload
from agent.roleplay.chat.personas.stories import MEMORY_KEY, Reach, StoryName, story_of

TRANSCRIPT_MESSAGES_MAX: Final = 20_000
ALIGNED_MESSAGES: Final = 100
"""Only this many of a transcript's latest messages are compared with the stored chat."""
INSTRUCTIONS_LENGTH_MAX: Final = 256 * 1024
MEMORY_BYTES: Final = 80
"""The size of a short memory, which determines how many are recalled."""

WindowTokens = Annotated[int, Meta(ge=0, le=10_000_000)]


class LoreEntry(Struct, frozen=True):
    content: str
    keys: list[str] = []
    """The words that bring it into a prompt. One without keys is always there."""


class StoredCard(Struct, frozen=True):
    """The texts of a character card, without its picture."""

    name: str
    prompt: str = ""
    greetings: list[str] = []
    lore: list[LoreEntry] = []


class PromptOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """What a turn and a query for its context can both say about the prompt."""

    name: Annotated[str, Meta(max_length=200)] = ""
    """The user's display name."""
    instructions: Annotated[str, Meta(max_length=INSTRUCTIONS_LENGTH_MAX)] = ""
    """They precede the character in the system message."""
    card: StoredCard | None = None
    """Takes the place of the stored character's card and prompt."""
    window_tokens: WindowTokens = 0
    """The model's context size, instead of the character's."""
    shared: bool = False
    """Other users read `conversation`, so the prompt has only that conversation and lore."""
    speaker: Annotated[str, Meta(max_length=200, pattern=r"^[^/\x00-\x1f\x7f]*$")] = ""
    """The persona that replies, if it is another than the one that holds the conversation."""
    reply_to: Annotated[str, Meta(max_length=200)] = ""
    """The stored message to answer, instead of a new one."""


class ContextQuery(PromptOptions, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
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

    def __post_init__(self) -> None:
        if self.shared and (self.fingerprints or not self.conversation):
            raise ValueError("`shared` needs `conversation`, and excludes `fingerprints`")

    def includes(self, conversation: str) -> bool:
        if self.shared or self.speaker or (self.remember == "chat" and (self.conversation or self.bytes)):
            return conversation == self.conversation
        return self.remember == "all" or story_of(conversation) == self.story

    def includes_memory(self, metadata: Metadata | None) -> bool:
        return self.remember == "all" or (metadata or {}).get(MEMORY_KEY, self.story) == self.story


class Fact(Struct, frozen=True):
    id: str
    content: str
    time: float = 0.0
    """When a memory was made, in Unix seconds. Lore has none."""


class Pin(Struct, frozen=True):
    """A memory or a piece of lore with the importance 1."""

    id: str
    content: str
    time: float
    is_lore: bool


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


class Line(Struct, frozen=True, omit_defaults=True, gc=False):
    """A stored message, as far as a model needs it."""

    id: str
    author: str
    role: str
    text: str
    author_name: str = ""
    extra: Payload | None = None
    """Its `tool_calls`, its `tool_call_id`, or the `content` that has its attachments, in OpenAI's format."""


class Summary(Struct, frozen=True):
    text: str
    through: str
    """The ID of the last message that it covers."""
    time: float
    """That message's."""


class Recent(Struct, frozen=True, omit_defaults=True):
    """The end of a conversation's selected branch, before the messages that a request brings."""

    lines: list[Line] = []
    question: Line | None = None
    """The stored message that the turn answers."""
    summary: Summary | None = None


class Prompt(Struct, frozen=True):
    messages: list[Any]
    """In OpenAI's chat format."""
    recalled: str
    """The part of the last user message that precedes the user's own words."""
    told: Metadata
    """The IDs of its sources, for the key `told` of the reply's metadata."""
    pins_left_out: int
    """How many pinned facts do not fit."""
    tokens: int
    """An estimate of its size."""


class Context(Struct, frozen=True):
    """Each list has its best first."""

    lore: list[Fact] = []
    memories: list[Fact] = []
    passages: list[Passage] = []
    chats: list[SimilarChat] = []
    pins: list[Pin] = []
    more_pins: int = 0
    """How many further ones there are."""
    mood: dict[str, float] = {}
    """The sum of the shared emotions and those towards this user."""
    relationship: dict[str, float] = {}
    recent: Recent | None = None
    """With the parameter `history`."""
    prompt: Prompt | None = None
    """With the parameter `prompt`."""


class Search(NamedTuple):
    """The first half of a query's work, which is all that storing a turn needs."""

    chats: list[SimilarChat]
    recall: Callable[[ContextQuery], Awaitable[Context]]
    """Does the rest, for a query with the same text."""
