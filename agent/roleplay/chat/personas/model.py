"""The request bodies of the persona API."""

from typing import Annotated, Any, Final, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from agent.core.schema import ForBrowsers

SHARED_CHARACTERS: Final = "persona-characters"
PRIVATE_CHARACTERS: Final = "user-characters"
COLLECTION: Final = "personas"
CONTENT_LENGTH_MAX: Final = 65_536
"""Of a memory, a query, or the tokens in one request."""
MESSAGE_LENGTH_MAX: Final = 1_000_000
METADATA_BYTES_MAX: Final = 16 * 1024
IMPORT_MESSAGES_MAX: Final = 200
PINNED: Final = 1.0
"""The importance of a memory that is in every prompt."""
GENERATED_BY: Final = "generated_by"
"""The metadata key that names the model of a reply that the completions endpoint has relayed."""
USAGE: Final = "usage"
"""The metadata key of a reply's tokens."""
REQUESTED_BY: Final = "requested_by"
"""The metadata key of the user who regenerates a reply in a shared conversation, until its end. The message stays its first user's."""
TOLD: Final = "told"
"""The metadata key of the IDs of what a reply's prompt had."""
TOLD_BYTES_MAX: Final = 8 * 1024
"""They do not count against the metadata's limit."""

Name = Annotated[str, Meta(min_length=1, max_length=200)]
Content = Annotated[str, Meta(max_length=CONTENT_LENGTH_MAX)]
MessageText = Annotated[str, Meta(max_length=MESSAGE_LENGTH_MAX)]
Embedding = Annotated[list[Annotated[float, Meta(ge=-1e15, le=1e15)]], Meta(min_length=1, max_length=8192)]
Deltas = Annotated[dict[Name, Annotated[float, Meta(ge=-2, le=2)]], Meta(min_length=1, max_length=256)]
Metadata = dict[str, Any]
Filter = Annotated[dict[str, str | int | float | bool], Meta(max_length=16)]
Payload = dict[str, Any]
Part = dict[str, Any]


class NewMemory(Struct, frozen=True, forbid_unknown_fields=True):
    content: ForBrowsers[Content]
    id: ForBrowsers[Name | None] = None
    importance: ForBrowsers[Annotated[float, Meta(ge=0, le=1)]] = 0.5
    embedding: ForBrowsers[Embedding | None] = None
    user: ForBrowsers[Name | None] = None
    """Whom it is about. Required, except with the parameter `lore`, or with the `id` of a user's memory, which keeps its user."""
    metadata: ForBrowsers[Metadata | None] = None
    time: ForBrowsers[Annotated[float, Meta(ge=0, le=1e11)] | None] = None
    """When it was learned, in Unix seconds. The default is now."""


class RecallQuery(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    limit: ForBrowsers[Annotated[int, Meta(ge=1, le=10_000)]] = 10
    embedding: ForBrowsers[Embedding | None] = None
    user: ForBrowsers[Name | None] = None
    """Only the memories about this user. Without one, only the lore is recalled."""
    lore: ForBrowsers[bool] = False
    """Add the persona's own memories, which have no user, to those about `user`."""
    query: ForBrowsers[Content | None] = None
    """Rank by how well the words match this text, combined with `embedding` if there is one."""
    where: ForBrowsers[Filter] = {}
    """Only the memories whose metadata has each of these values, or an array that contains it."""
    id: Name | None = None
    """Only the memory with this ID. It excludes `query` and `where`."""


class MemorySelection(Struct, frozen=True, forbid_unknown_fields=True):
    """Needs `user` or `lore`."""

    user: ForBrowsers[Name | None] = None
    lore: bool = False
    where: ForBrowsers[Filter] = {}


class EmotionChange(Struct, frozen=True, forbid_unknown_fields=True):
    changes: Deltas
    user: Name | UnsetType = UNSET
    """The user in whose prompts the mood appears. Without one, it is in every user's."""
    half_life_s: Annotated[float, Meta(gt=0, le=1e11)] | None = None
    """Makes the changes fade."""


class RelationshipChange(Struct, frozen=True, forbid_unknown_fields=True):
    user: Name
    changes: Deltas


class NewMessage(Struct, frozen=True, forbid_unknown_fields=True):
    conversation: ForBrowsers[Name]
    author: ForBrowsers[Name]
    content: ForBrowsers[MessageText | None] = None
    """Defaults to the text in `payload`."""
    id: ForBrowsers[Name | None] = None
    reply_to: ForBrowsers[Name | None] = None
    user: ForBrowsers[Name | None] = None
    """Whose data the message is. Defaults to the author."""
    metadata: ForBrowsers[Metadata | None] = None
    alternative_to: ForBrowsers[Name | None] = None
    """Makes the content the selected alternative of this message, instead of a new message. `id` then names the alternative."""
    payload: ForBrowsers[Payload | None] = None
    """The whole message in a model provider's format, which is returned unchanged."""
    author_name: ForBrowsers[Name | None] = None
    """The author's display name."""
    branch: ForBrowsers[bool] = False
    """With `alternative_to`: the later messages stay with the alternative that was selected, and the history continues from this one."""
    streaming: ForBrowsers[bool] = False
    """The text, or the rest of it, follows through `POST stream`."""
    reply_to_version: Name | None = None
    """The alternative of `reply_to` that this answers. The message joins its branch, even if another has been selected since."""

    def __post_init__(self) -> None:
        if self.reply_to_version is not None and self.reply_to is None:
            raise ValueError("`reply_to_version` needs `reply_to`")
        if self.content is None and self.payload is None and not self.streaming:
            raise ValueError("expected `content` or `payload`")
        if self.branch and self.alternative_to is None:
            raise ValueError("`branch` needs `alternative_to`")


def _check_piece(piece: Part, *, is_first: bool) -> None:
    is_extension = piece.keys() == {"text"} and not is_first
    if not is_extension and not isinstance(piece.get("type"), str):
        raise ValueError("`parts`: expected a string as `type`, or only `text` to extend the last part")
    at = piece.get("at", 0)
    if not isinstance(piece.get("text", ""), str) or type(at) is not int or not 0 <= at < 2**31:
        raise ValueError("`parts`: expected a string as `text`, and an offset in the message's text as `at`")


class ReplyTokens(Struct, frozen=True, forbid_unknown_fields=True):
    """Send one at least every few seconds, with empty text if there is none."""

    offset: ForBrowsers[Annotated[int, Meta(ge=0)]]
    """The number of Unicode code points before `text`. Text that the agent already has is skipped."""
    text: ForBrowsers[Content] = ""
    end: ForBrowsers[Literal["complete", "interrupted"] | None] = None
    metadata: ForBrowsers[Metadata | None] = None
    """With `end`, like `payload`."""
    payload: ForBrowsers[Payload | None] = None
    parts: list[Part] = []
    """Reasoning, tool calls and results. One with a `type` starts a part, and one with only `text` extends the last."""
    parts_offset: Annotated[int, Meta(ge=0)] = 0
    """The length of the earlier parts. Each counts 1, plus the code points of its `text`."""
    run: Annotated[int, Meta(ge=0)] = 0
    """From the response to `POST continue`."""

    def __post_init__(self) -> None:
        for index, piece in enumerate(self.parts):
            _check_piece(piece, is_first=not (index or self.parts_offset))
        if self.end is None and (self.metadata is not None or self.payload is not None):
            raise ValueError("`metadata` and `payload` need `end`")


class ImportedMessage(Struct, frozen=True, forbid_unknown_fields=True):
    """The fields mean the same as in a new message."""

    id: Name
    author: Name
    time: Annotated[float, Meta(ge=0, le=1e11)]
    """In Unix seconds."""
    content: MessageText | None = None
    payload: Payload | None = None
    metadata: Metadata | None = None
    author_name: Name | None = None
    user: Name | None = None
    reply_to: Name | None = None
    alternative_to: Name | None = None
    branch: bool = False
    selected: bool = True
    """False adds an alternative without selecting it."""

    def __post_init__(self) -> None:
        if not self.selected and (self.branch or self.alternative_to is None):
            raise ValueError("`selected: false` needs `alternative_to`, and excludes `branch`")
        if self.content is None and self.payload is None:
            raise ValueError("expected `content` or `payload`")
        if self.branch and self.alternative_to is None:
            raise ValueError("`branch` needs `alternative_to`")


class MessageImport(Struct, frozen=True, forbid_unknown_fields=True):
    """Applied as a whole and in order. Messages and alternatives whose IDs exist are skipped, and so are deleted ones."""

    messages: ForBrowsers[Annotated[list[ImportedMessage], Meta(max_length=IMPORT_MESSAGES_MAX)]]
    user: ForBrowsers[Name | None] = None
    """Whose data the metadata is, and the messages that name no user. Without it, a message is its author's."""
    metadata: ForBrowsers[Metadata | None] = None
    """The conversation's, unless it has some."""


class MessageEdit(Struct, frozen=True, forbid_unknown_fields=True):
    """`selected` applies first. The others belong to the selected alternative, and new content replaces its payload."""

    # Closed to browsers, whose users could otherwise put words into another author's message.
    content: MessageText | UnsetType = UNSET
    metadata: Metadata | UnsetType = UNSET
    payload: Payload | UnsetType = UNSET

    selected: ForBrowsers[Name | UnsetType] = UNSET
    branch: ForBrowsers[bool] = False
    """With `selected`: the later messages stay with the alternative that was selected. A message that has branches always does that."""

    def __post_init__(self) -> None:
        if self.branch and self.selected is UNSET:
            raise ValueError("`branch` needs `selected`; to branch with new text, add an alternative")


class ConversationEdit(Struct, frozen=True, forbid_unknown_fields=True):
    metadata: ForBrowsers[Metadata]
    user: ForBrowsers[Name | None] = None
    """Whose data the metadata is. The conversation is listed for that user."""


class ChatScope(Struct, frozen=True, forbid_unknown_fields=True):
    """Limits a user's conversations to those named `USER/...` of some personas, and adds group chats."""

    personas: list[str] = []
    persona_prefixes: list[str] = []
    group_chats: list[str] = []
    """Each as `PERSONA/CONVERSATION`."""

    def has_persona(self, persona: str) -> bool:
        return persona in self.personas or persona.startswith(tuple(self.persona_prefixes))
