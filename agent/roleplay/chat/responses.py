"""The JSON responses of the persona API. The OpenAPI description is derived from these types."""

from typing import Any, Literal, NotRequired, TypedDict

from agent.core.units import Count
from agent.documents.interface.routes import Page, Served


class Memory(TypedDict):
    id: str
    content: str
    importance: float
    time: float
    user: str | None
    score: float
    metadata: NotRequired[dict[str, Any]]


class Memories(Served):
    memories: list[Memory]


class MemoriesForgotten(Served):
    forgotten: Count


class Emotions(Served):
    emotions: dict[str, float]
    cell: NotRequired[str]


class Relationships(Served):
    relationships: dict[str, dict[str, float]]


class Alternative(TypedDict):
    id: str
    content: str
    metadata: dict[str, Any]
    time: float
    payload: NotRequired[dict[str, Any]]
    status: NotRequired[Literal["streaming", "stopped", "interrupted"]]
    streaming_until: NotRequired[float]
    parts: NotRequired[list[dict[str, Any]]]
    run: NotRequired[int]
    replaces: NotRequired[str]
    continuation: NotRequired[str]


class Message(TypedDict):
    """Sorting by `position` gives the order of the conversation. A regenerated message has `alternatives`, of which one is `selected`."""

    id: str
    author: str
    content: str
    reply_to: str | None
    time: float
    position: str
    metadata: NotRequired[dict[str, Any]]
    edited_at: NotRequired[float]
    alternatives: NotRequired[list[Alternative]]
    selected: NotRequired[str]
    payload: NotRequired[dict[str, Any]]
    author_name: NotRequired[str]
    status: NotRequired[Literal["streaming", "stopped", "interrupted"]]
    streaming_until: NotRequired[float]
    parts: NotRequired[list[dict[str, Any]]]
    run: NotRequired[int]
    branching: NotRequired[bool]
    withdrawn: NotRequired[str]
    branch: NotRequired[str]


class OneMessage(Served):
    message: Message | None


class MessagesImported(Served):
    imported: Count


class ReplyContinued(Served):
    id: str
    alternative: str
    run: int
    content: str
    parts: list[dict[str, Any]]


class ReplyStatus(TypedDict):
    """Tokens that were sent with `wait` get `watched`. If it is false, send the next ones at once, and again with `wait`."""

    status: Literal["streaming", "complete", "stopped", "interrupted"]
    session: NotRequired[str]
    watched: NotRequired[bool]


class ReplyText(ReplyStatus):
    """The text after the cursor. Once the reply has ended, `message` is what counts: it may be shorter than the text so far."""

    text: str
    parts: NotRequired[list[dict[str, Any]]]
    cursor: str
    alternative: NotRequired[str]
    message: NotRequired[Message]


class MessageMatch(TypedDict):
    persona: str
    conversation: str
    score: float
    message: Message


class MessageMatches(Served):
    matches: list[MessageMatch]


class Messages(Served):
    """An empty page has the `deleted_traces` of the conversation's metadata."""

    messages: list[Message]
    deleted_traces: NotRequired[list[list[int]]]


class ConversationChanges(Page, Served):
    """With `reset`, the messages replace all that the watcher has, and `more` tells whether older ones exist."""

    reset: bool
    messages: list[Message]
    deleted: list[str]
    metadata: NotRequired[dict[str, Any]]


class Conversation(TypedDict):
    persona: str
    id: str
    metadata: dict[str, Any]
    message_count: Count
    last_message: Message | None


class Conversations(Page, Served):
    conversations: list[Conversation]
