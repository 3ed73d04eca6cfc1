"""What a user's turns have cost: the result of `Sidecar.usage`."""

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any


@dataclass(frozen=True, slots=True)
class Usage:
    period: str
    """A day or a month in UTC, such as `2026-03-14` or `2026-03`."""
    model: str
    calls: int
    input_tokens: int
    output_tokens: int
    estimated_calls: int
    """Those of `calls` for which the model has reported no usage."""
    estimated_tokens: int
    """Their share of the input and output tokens."""

    @classmethod
    def of(cls, item: Mapping[str, Any]) -> "Usage":
        return cls(*(item[field.name] for field in fields(cls)))
