"""Converts command outcomes to API responses."""

from typing import Any

from agent.consensus.machine.outcome import Outcome
from agent.runtime.api.call import Call


def value_of(outcome: Outcome) -> Any:
    """Return an outcome's value, whose shape depends on the command (`consensus/machine/commands.py`)."""
    return outcome.value


def answer_outcome(call: Call, document: Any, outcome: Outcome, status: int = 200, fields: bytes = b"") -> None:
    """Send a JSON response with the outcome's revision and replay headers."""
    if outcome.replayed:
        fields += b"Pilotfish-Replayed: true\r\n"
    call.answer(document, outcome.revision, status, fields)
