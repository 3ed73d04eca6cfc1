"""Settings of the chat completions endpoint."""

from typing import Annotated, Literal

from msgspec import Meta, Struct


class CompletionsPersona(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A persona that clients can select as their model."""

    card: str = ""
    """The path of a character card: JSON, PNG or CHARX. It gives the system prompt and lore, unless a client sends its own character."""
    prompt: str = ""
    """The system prompt. With `card`, it precedes the card's."""
    model: str = ""
    """Replaces `completions.model` for this persona."""
    remember: Literal["story", "all", "chat"] = "story"
    """Which of a user's chats it recalls: those of the same story, all of them, or only the current one. Chats without a story form one."""
    make_room: bool = False
    """Once a client's own transcript fills the model's context, drop its oldest turns from the prompt to make room for what is recalled."""
    window_tokens: Annotated[int, Meta(ge=0, le=10_000_000)] = 0
    """Replaces `completions.window_tokens` for this persona."""
    summarize: bool = False
    """Have the model summarize, in the background, the stored turns that no longer fit the prompt."""


class CompletionsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Serves personas at ``/v1/chat/completions`` and ``/v1/models``. Needs `documents`. Changes need a restart."""

    upstream: str = ""
    """The model's base URL, as an application would request it through this agent's proxy, such as ``http://llm/v1``."""
    model: str = ""
    """The model to request there. Empty: the persona's name."""
    default_user: str = ""
    """The user of requests on the application API that name none. All such callers share one memory. Empty: they are refused."""
    personas: dict[str, CompletionsPersona] = {}
    """By name. A backend can add further characters while the agent runs."""
    context_tokens: Annotated[int, Meta(ge=0, le=32_000)] = 2000
    """The most that lore, memories and passages add to a prompt, at four bytes per token."""
    window_tokens: Annotated[int, Meta(ge=0, le=10_000_000)] = 0
    """The model's context size, which a chat's stored turns may fill. 0: they take about 4,000 tokens, or what the model accepts."""
    require_storage: bool = False
    """Respond with 429 and `Retry-After` when an overload or an outage keeps a turn from being stored. By default the model answers."""
