"""The requests and responses of `/v1/memory/NAME`."""

from typing import Annotated, Final

from msgspec import Meta, Struct

from agent.core.schema import ForBrowsers
from agent.roleplay.chat.personas.context_model import Fact, Passage
from agent.roleplay.chat.personas.model import Name
from agent.roleplay.chat.personas.stories import StoryName

FactText = Annotated[str, Meta(min_length=1, max_length=1000)]
SEARCHED_LENGTH_MAX: Final = 16_000


class ListedChat(Struct, frozen=True):
    conversation: str
    story: str
    title: str
    messages: int
    time: float
    """Of its last message."""


class ListedFact(Struct, frozen=True):
    id: str
    content: str
    story: str
    """Empty if it is quoted in every story."""


class MemoryOverview(Struct, frozen=True):
    user: str
    chats: list[ListedChat]
    """The latest first."""
    facts: list[ListedFact]
    more: bool
    """The user has further chats or facts."""


class ChatSelection(Struct, frozen=True, forbid_unknown_fields=True):
    conversation: ForBrowsers[Name]
    before: ForBrowsers[Annotated[str, Meta(max_length=200)]] = ""
    """The `earlier` of the previous page."""


class ListedMessage(Struct, frozen=True):
    id: str
    author: str
    time: float
    texts: list[str]
    """Every text that is stored for it, also reasoning and hidden text. Empty for an attachment or a tool call alone."""


class StoredMessages(Struct, frozen=True):
    messages: list[ListedMessage]
    """Of all branches, oldest first. Forgotten ones are left out."""
    earlier: str
    """Empty on the first page of the chat."""


class MemoryQuestion(Struct, frozen=True, forbid_unknown_fields=True):
    question: ForBrowsers[Annotated[str, Meta(min_length=1, max_length=16_000)]]
    story: ForBrowsers[StoryName] = ""


class Recollection(Struct, frozen=True):
    facts: list[Fact]
    """The pinned ones come first, whatever the question."""
    passages: list[Passage]


class NewPin(Struct, frozen=True, forbid_unknown_fields=True):
    content: ForBrowsers[FactText]
    story: ForBrowsers[StoryName] = ""

    def __post_init__(self) -> None:
        if self.content.isspace():
            raise ValueError("expected `content` that is not blank")


class Forgetting(Struct, frozen=True, forbid_unknown_fields=True):
    """Names a fact, a story, a conversation, or a conversation and one of its messages."""

    fact: ForBrowsers[Name | None] = None
    story: ForBrowsers[StoryName] = ""
    conversation: ForBrowsers[Name | None] = None
    message: ForBrowsers[Name | None] = None
    replacement: ForBrowsers[FactText | None] = None
    """Corrects the fact or message: this text is first pinned in its story."""

    def __post_init__(self) -> None:
        if sum(map(bool, (self.fact, self.story, self.conversation))) != 1 or (self.message and not self.conversation):
            raise ValueError("expected one of `fact`, `story` and `conversation`, and `message` only with `conversation`")
        if self.replacement is not None and (self.replacement.isspace() or not (self.fact or self.message)):
            raise ValueError("expected `replacement` that is not blank, and only with `fact` or `message`")


class SearchPosition(Struct, frozen=True, forbid_unknown_fields=True):
    conversation: ForBrowsers[Name]
    before: ForBrowsers[Annotated[str, Meta(max_length=200)]] = ""


class RepetitionSearch(Struct, frozen=True, forbid_unknown_fields=True):
    text: ForBrowsers[Annotated[str, Meta(min_length=1, max_length=SEARCHED_LENGTH_MAX)]]
    replacement: ForBrowsers[FactText | None] = None
    """The corrected text. Only the words that it lacks are searched for."""
    start: ForBrowsers[SearchPosition | None] = None


class RepeatingMessage(Struct, frozen=True):
    conversation: str
    message: ListedMessage


class Repetitions(Struct, frozen=True):
    """What may repeat a text, in any story, branch or version. The likeliest come first."""

    facts: list[ListedFact]
    messages: list[RepeatingMessage]
    rest: RepetitionSearch | None
    """If the user has too many messages for one request: the body for `POST repetitions` that goes on."""


class Forgotten(Struct, frozen=True):
    forgotten: int
    """The number of facts, messages or chats."""
    repetitions: Repetitions | None = None
    """For a fact or a message. They stay until each is forgotten too."""
