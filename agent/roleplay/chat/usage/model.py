"""The tokens of one call to a model, and the rows of a usage report."""

from typing import Any, Final, NamedTuple

from msgspec import Struct

from agent.roleplay.chat.personas.model import GENERATED_BY, USAGE, Metadata

MODEL_LENGTH_MAX: Final = 100
TOKENS_MAX: Final = 10**9
UNKNOWN_MODEL: Final = "unknown"
_INPUT: Final = ("prompt_tokens", "input_tokens", "inputTokens")
_OUTPUT: Final = ("completion_tokens", "output_tokens", "outputTokens")
_CACHED: Final = ("cache_creation_input_tokens", "cache_read_input_tokens")
"""Anthropic's `input_tokens` leaves these out."""


def _tokens(usage: dict[str, Any], names: tuple[str, ...]) -> int | None:
    return next((count for name in names if type(count := usage.get(name)) is int and 0 <= count <= TOKENS_MAX), None)


class Charge(NamedTuple):
    model: str
    input_tokens: int
    output_tokens: int
    is_estimate: bool

    @classmethod
    def of(cls, metadata: Metadata) -> Charge | None:
        """Read a reply's `usage`, as OpenAI, Anthropic or the Vercel AI SDK report it. None if it has no counts."""
        usage = metadata.get(USAGE)
        if not isinstance(usage, dict):
            return None
        input_tokens, output_tokens = _tokens(usage, _INPUT), _tokens(usage, _OUTPUT)
        if input_tokens is None or output_tokens is None:
            return None
        if "prompt_tokens" not in usage:
            input_tokens += sum(_tokens(usage, (name,)) or 0 for name in _CACHED)
        model = next((name for key in (GENERATED_BY, "model") if isinstance(name := metadata.get(key), str)), "")
        printable = "".join(filter(str.isprintable, model[:MODEL_LENGTH_MAX]))
        return cls(printable or UNKNOWN_MODEL, input_tokens, output_tokens, usage.get("estimated") is True)


def estimated_usage(input_tokens: int, output_tokens: int) -> Metadata:
    total = input_tokens + output_tokens
    return {"prompt_tokens": input_tokens, "completion_tokens": output_tokens, "total_tokens": total, "estimated": True}


class ReportedUsage(Struct, frozen=True, forbid_unknown_fields=True):
    usage: Metadata
    """With the field names of OpenAI, Anthropic or the Vercel AI SDK."""
    model: str = ""


class CountedTokens(Struct, frozen=True):
    input_tokens: int
    output_tokens: int


class UsageRow(Struct, frozen=True):
    period: str
    """A day or a month in UTC, such as `2026-03-14` or `2026-03`."""
    model: str
    calls: int = 0
    input_tokens: int = 0
    output_tokens: int = 0
    estimated_calls: int = 0
    """Those of `calls` for which the model has reported no usage."""
    estimated_tokens: int = 0
    """Their share of the input and output tokens."""


class UsageReport(Struct, frozen=True):
    usage: list[UsageRow]
    """By period, and then by model."""
