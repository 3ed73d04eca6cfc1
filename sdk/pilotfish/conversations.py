"""The values that describe a persona's conversations."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from pilotfish.parts import Part, interleaved


@dataclass(frozen=True, slots=True)
class Alternative:
    id: str
    content: str
    time: float
    metadata: dict[str, Any] = field(hash=False)
    payload: dict[str, Any] | None = field(default=None, hash=False)
    status: str = "complete"
    parts: tuple[Part, ...] = field(default=(), hash=False)

    @classmethod
    def of(cls, item: Mapping[str, Any]) -> "Alternative":
        status = item.get("status", "complete")
        parts = tuple(item.get("parts", ()))
        return cls(item["id"], item["content"], item["time"], item["metadata"], item.get("payload"), status, parts)


@dataclass(frozen=True, slots=True)
class Message:
    id: str
    author: str
    content: str
    reply_to: str | None
    time: float
    metadata: dict[str, Any] = field(default_factory=dict, hash=False)
    alternatives: tuple[Alternative, ...] = ()
    """Every version of a regenerated message, oldest first. `content` and `metadata` are those of the selected one."""
    selected: str | None = None
    edited_at: float | None = field(default=None, compare=False)
    position: str = field(default="", compare=False)
    """Sorts like the conversation."""
    payload: dict[str, Any] | None = field(default=None, hash=False)
    """The whole message in a model provider's format, if it was written with one."""
    status: str = "complete"
    """Or `streaming`, `stopped` or `interrupted`."""
    author_name: str | None = None
    parts: tuple[Part, ...] = field(default=(), hash=False)
    """A streamed reply's reasoning, tool calls and results. Each has `at`, the length of the `content` before it."""
    run: int = field(default=0, compare=False)
    """How often the selected version has been continued."""

    @property
    def version(self) -> str:
        """The ID of the selected version. Pass it as an answer's `reply_to_version`."""
        return self.selected or self.id

    def ordered_parts(self) -> list[Part]:
        """`parts` and the text, as parts of the type `text`, in the order of their writing."""
        return interleaved(self.content, self.parts)

    @classmethod
    def of(cls, item: Mapping[str, Any]) -> "Message":
        return cls(
            item["id"],
            item["author"],
            item["content"],
            item["reply_to"],
            item["time"],
            metadata=item.get("metadata", {}),
            alternatives=tuple(map(Alternative.of, item.get("alternatives", ()))),
            selected=item.get("selected"),
            edited_at=item.get("edited_at"),
            position=item.get("position", ""),
            payload=item.get("payload"),
            status=item.get("status", "complete"),
            author_name=item.get("author_name"),
            parts=tuple(item.get("parts", ())),
            run=item.get("run", 0),
        )


@dataclass(frozen=True, slots=True)
class MessageMatch:
    persona: str
    conversation: str
    score: float
    message: Message

    @classmethod
    def of(cls, item: Mapping[str, Any]) -> "MessageMatch":
        return cls(item["persona"], item["conversation"], item["score"], Message.of(item["message"]))


@dataclass(frozen=True, slots=True)
class Conversation:
    persona: str
    id: str
    metadata: dict[str, Any]
    message_count: int
    last_message: Message | None

    @classmethod
    def of(cls, item: Mapping[str, Any]) -> "Conversation":
        last = item["last_message"] and Message.of(item["last_message"])
        return cls(item["persona"], item["id"], item["metadata"], item["message_count"], last)


@dataclass(frozen=True, slots=True)
class ConversationChange:
    reset: bool
    """`messages` are the latest ones, and replace all that the watcher has."""
    messages: list[Message]
    """New or edited."""
    deleted: list[str]
    metadata: dict[str, Any] | None
    """The conversation's, if it may have changed."""
    more: bool
    """After a reset, whether older messages exist."""
    cursor: str
    """Pass it to `watch` as `after` to resume, in any region."""

    @classmethod
    def of(cls, page: Mapping[str, Any]) -> "ConversationChange":
        return cls(
            page["reset"], list(map(Message.of, page["messages"])), page["deleted"], page.get("metadata"), page["more"], page["cursor"]
        )
