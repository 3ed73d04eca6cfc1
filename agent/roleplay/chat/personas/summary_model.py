"""The request and response of `POST /v1/personas/NAME/summary`."""

from typing import Annotated, Final

from msgspec import Meta, Struct

from agent.roleplay.chat.personas.context_model import Line
from agent.roleplay.chat.personas.model import Name

TEXT_LENGTH_MAX: Final = 8000


class SummaryStep(Struct, frozen=True, forbid_unknown_fields=True):
    conversation: Name
    before: Name
    """The ID of the first message that needs no summary."""
    bytes: Annotated[int, Meta(ge=1, le=128_000)]
    """About how much text to return."""
    text: Annotated[str, Meta(max_length=TEXT_LENGTH_MAX)] = ""
    """The summary that the previous response has asked for. It is not stored if one of its sources has changed since."""
    basis: Annotated[str, Meta(max_length=64)] = ""
    """From that response."""


class SummaryWork(Struct, frozen=True):
    summary: str = ""
    """The story before `lines`."""
    lines: list[Line] = []
    """The messages to add to it. Empty if there are none."""
    basis: str = ""
