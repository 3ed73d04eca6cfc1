"""The request and response of `POST /v1/personas/NAME/turns`."""

from typing import Annotated, Any, Final, Literal

from msgspec import Meta, Struct

from agent.roleplay.chat.personas.context_model import TRANSCRIPT_MESSAGES_MAX, Context, ContextQuery
from agent.roleplay.chat.personas.model import MessageText, Metadata, Name
from agent.roleplay.chat.personas.stories import Reach, StoryName, story_of

BACKGROUND: Final = "background"
"""The reason for not storing a side call."""
OVERLOADED: Final = "overloaded"
"""The reason for not storing a turn that the owner has turned away."""
CAUSE_DELETED: Final = "unknown_cause"
"""The reason for not storing a turn if a message was deleted between its read and its write."""


class TurnRequest(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Has either `question` or `messages`."""

    user: Name
    question: MessageText | None = None
    """The user's new message, which is appended to `conversation`."""
    messages: Annotated[list[dict[str, Any]], Meta(max_length=TRANSCRIPT_MESSAGES_MAX)] = []
    """A chat client's whole prompt, in OpenAI's format. The agent finds the chat that it continues, and stores what is new."""
    conversation: Annotated[str, Meta(max_length=200, pattern=r"^[^\x00]*$")] = ""
    """It starts with `USER/`. Empty: the chat that `messages` continue, or else a new one."""
    story: StoryName = ""
    """The story of a new chat. A named `conversation` tells its own."""
    remember: Reach | None = None
    """Recall from the chats of the same `story`, from `all` the user's chats, or only from this `chat`.
    The default is the character's setting."""
    bytes: Annotated[int, Meta(ge=0, le=128_000)] = 0
    """About how much text to recall of each kind."""
    metadata: Metadata = {}
    """The reply's."""
    store: Literal["unless_background", "always", "never"] = "unless_background"
    """A background call is one for a chat's title, a summary or the like."""
    dry_run: bool = False
    """Only report what would be recalled, and where the turn would be stored."""
    dropped: Annotated[int, Meta(ge=0)] = 0
    """How many of the first `messages` the model will not see, so that they can be recalled."""
    keeps_history: bool = False
    """The client stores its chats, so one that starts again has been edited. A bot may instead have lost its history."""
    may_be_task: bool = False
    """The client sends its background calls like this lone message, which therefore counts only as the first of its chat."""
    character: str = ""
    """The name by which a prompt may label the persona's turns."""
    api_key_issued_at: float | None = None
    """The turn is refused if the user's API keys have been revoked since this Unix time."""

    def __post_init__(self) -> None:
        if (self.question is None) == (not self.messages):
            raise ValueError("expected either `question` or `messages`")
        if "/" in self.user:
            raise ValueError("`user` must not have a slash")
        if self.conversation and not self.conversation.startswith(f"{self.user}/"):
            raise ValueError("`conversation` must start with the user's ID and a slash")
        if self.conversation and self.story not in ("", story_of(self.conversation)):
            raise ValueError("`conversation` must start with `USER/story:STORY/`")

    @property
    def own_story(self) -> str:
        return self.story or story_of(self.conversation)

    def context_query(self, text: str, fingerprints: list[int], conversation: str) -> ContextQuery:
        return ContextQuery(self.user, text, self.bytes, fingerprints, conversation, self.own_story, self.remember)


class OpenReply(Struct, frozen=True):
    """A live reply that awaits its tokens at `POST /v1/personas/NAME/stream`."""

    id: str
    alternative: str
    metadata: Metadata
    """To repeat with the reply's end, if that has metadata."""
    prefill: str = ""
    """The start of its text, which the model continues."""


class TurnStart(Struct, frozen=True):
    context: Context = Context()
    conversation: str = ""
    reply: OpenReply | None = None
    """Absent if the turn is not stored."""
    unstored_reason: str = ""
    """`background`, or the code of a storage error. Such an error does not fail a request with `messages`, so the model can answer."""
    query: str = ""
    """The part of `messages` that the context was chosen for. Empty if the call needs no memory."""
    dropped: list[str] = []
    """The IDs of the old messages that `chat.messages_max` has dropped for this turn."""
    session: str = ""
    """A session token that includes the turn, if it is stored."""
    consistency: str = ""
    """The level at which the turn was stored."""
    degraded: bool = False
    """That level is lower than the requested one."""
    shed: str = ""
    """The last work that an overloaded owner has skipped: `background`, `recall` or `storage`. Also `recall` if only that has failed."""
    skipped: int = 0
    """How many of `messages` are not stored, because they may be forgotten or deleted ones, edited or sent anew."""
