"""The request and response of `POST /v1/personas/NAME/turns`."""

from typing import Annotated, Any, Final, Literal, NamedTuple

from msgspec import Meta, Struct, field
from msgspec.json import Decoder
from msgspec.structs import replace

from agent.roleplay.chat.personas.context_model import TRANSCRIPT_MESSAGES_MAX, Context, ContextQuery, PromptOptions
from agent.roleplay.chat.personas.model import CONTENT_LENGTH_MAX, MessageText, Metadata, Name
from agent.roleplay.chat.personas.stories import Reach, StoryName, story_of
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError

BACKGROUND: Final = "background"
"""The reason for not storing a side call."""
OVERLOADED: Final = "overloaded"
"""The reason for not storing a turn that the owner has turned away."""
CAUSE_DELETED: Final = "unknown_cause"
"""The reason for not storing a turn if a message was deleted between its read and its write."""
PATIENCE_SHARE: Final = 0.4
"""Of the request's timeout: how long a turn waits for its reads, and then for its writes."""
HISTORY_BYTES_MAX: Final = 512 * 1024
_QUERY: Final = Decoder(ContextQuery)


class HistoryWanted(NamedTuple):
    """What a prompt needs of its conversation. It travels in query parameters, which an owner of the last release ignores."""

    size: int = 0
    """In bytes."""
    summary: bool = False

    def parameters(self) -> dict[str, str]:
        if not self.size:
            return {}
        return {"history": str(self.size), "summary": "true"} if self.summary else {"history": str(self.size)}


NO_HISTORY: Final = HistoryWanted()


class TurnRequest(PromptOptions, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Has `question` or `messages`. With neither, the reply follows `reply_to`, or else the last message of `conversation`."""

    user: Name
    question: MessageText | None = None
    """The user's new message, which is appended to `conversation`."""
    messages: Annotated[list[dict[str, Any]], Meta(max_length=TRANSCRIPT_MESSAGES_MAX)] = field(default_factory=list)
    """A chat client's whole prompt, in OpenAI's format. The agent finds the chat that it continues, and stores what is new."""
    conversation: Annotated[str, Meta(max_length=200, pattern=r"^[^\x00]*$")] = ""
    """It starts with `USER/`, or is `shared` and has no slash. Empty: the chat that `messages` continue, or else a new one."""
    story: StoryName = ""
    """The story of a new chat. A named `conversation` tells its own."""
    remember: Reach | None = None
    """Recall from the chats of the same `story`, from `all` the user's chats, or only from this `chat`.
    The default is the character's setting."""
    bytes: Annotated[int, Meta(ge=0, le=128_000)] = 0
    """About how much text to recall of each kind."""
    metadata: Metadata = field(default_factory=dict)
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
    """The display name of the persona that replies."""
    api_key_issued_at: float | None = None
    """The turn is refused if the user's API keys have been revoked since this Unix time."""
    regenerate: bool | Name = False
    """Makes the reply an alternative of the last one, or of the one with this ID. With `question`, the turn replaces the user's last
    exchange, whose question is stored again only if it has changed."""
    id: Annotated[str, Meta(max_length=200)] = ""
    """The reply's, or its alternative's."""
    plan: Annotated[str, Meta(max_length=100)] = ""
    """The turn is refused once the user's tokens reach this limit, such as `20000/day, 300000/month`."""

    def __post_init__(self) -> None:
        self._check_place()
        if "/" in self.user:
            raise ValueError("`user` must not have a slash")
        is_group = self.shared and "/" not in self.conversation  # a name with a slash is some user's private chat
        if self.conversation and not (is_group or self.conversation.startswith(f"{self.user}/")):
            raise ValueError("`conversation` must start with the user's ID and a slash, or be `shared` and have no slash")
        if self.conversation and self.story not in ("", story_of(self.conversation)):
            raise ValueError("`conversation` must start with `USER/story:STORY/`")

    def _check_place(self) -> None:
        names_message = bool(self.reply_to) or isinstance(self.regenerate, str)
        if self.messages and (self.question is not None or names_message or self.regenerate or self.shared or self.speaker or self.id):
            raise ValueError("`messages` excludes `question`, `reply_to`, `regenerate`, `shared`, `speaker` and `id`")
        if not self.conversation and (self.shared or self.regenerate or not (self.messages or self.question is not None)):
            raise ValueError("expected `conversation`, which only a new `question` or `messages` can do without")
        if (self.question is not None and names_message) or (self.reply_to and self.regenerate):
            raise ValueError("expected only one of `question`, `reply_to` and a message's ID as `regenerate`")
        if self.shared and self.regenerate and self.question is not None:
            raise ValueError("`regenerate` in a `shared` conversation takes no `question`; change that with `edit_message`")
        if self.speaker == self.user:
            raise ValueError("`speaker` must be a persona, and not the user")

    @property
    def own_story(self) -> str:
        return self.story or story_of(self.conversation)

    def context_query(self, text: str, fingerprints: list[int], conversation: str) -> ContextQuery:
        query = ContextQuery(self.user, text[-CONTENT_LENGTH_MAX:], self.bytes, fingerprints, conversation, self.own_story, self.remember)
        return replace(query, shared=self.shared, speaker=self.speaker) if self.shared or self.speaker else query


def turn_for_context(call: Call) -> TurnRequest:
    """The turn whose prompt a request for `context` asks for. It stores nothing. Raises ApiError (400)."""
    query = call.read_body(_QUERY)
    options = {name: getattr(query, name) for name in PromptOptions.__struct_fields__}
    is_readable = query.shared or query.conversation.startswith(f"{query.user}/")
    conversation = query.conversation if is_readable else ""
    question = None if query.reply_to and not query.query else query.query
    story = story_of(conversation) if conversation else query.story
    try:
        return TurnRequest(query.user, question, [], conversation, story, query.remember, query.bytes, dry_run=True, **options)
    except ValueError as error:
        raise ApiError(400, "bad_request", f"body: {error}", NO) from None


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
    """The text that the context was chosen for. Empty if the call needs no memory."""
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
