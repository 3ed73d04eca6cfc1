"""What a user's turns have cost: `Sidecar.usage` and `Sidecar.add_usage`."""

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any

from pilotfish.transport import Call, Transport, json_body, segment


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


async def add_usage(transport: Transport, user: str, usage: object, model: str, started_at: float | None = None) -> None:
    """A second attempt could count twice, so there is none after an unknown outcome."""
    reported = usage if isinstance(usage, Mapping) else vars(usage)
    counts = {name: count for name, count in reported.items() if isinstance(count, int)}
    body = json_body({"usage": counts, "model": model})
    call = Call("POST", f"/v1/users/{segment(user)}/usage", {}, {"Content-Type": "application/json"}, body, started=started_at)
    await transport.ask(call, None, again=False)
