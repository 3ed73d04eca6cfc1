"""Converts command outcomes to API responses."""

from typing import Any

from agent.core.machine.outcome import Outcome
from agent.runtime.api.call import Call


def value_of(outcome: Outcome) -> Any:
    """What a command that succeeded answers with; its shape is by the command (`core/machine/commands.py`)."""
    return outcome.value


def answer_outcome(call: Call, document: Any, outcome: Outcome, status: int = 200, fields: bytes = b"") -> None:
    """Answer with JSON, and with what the outcome says of itself."""
    if outcome.replayed:
        fields += b"Pilotfish-Replayed: true\r\n"
    call.answer(document, outcome.revision, status, fields)
