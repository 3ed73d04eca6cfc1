"""The record of what a reply was told: the IDs of its prompt's sources, without their text."""

from typing import Any, Final

from agent.roleplay.chat.personas.context_model import Line
from agent.roleplay.chat.personas.model import TOLD_BYTES_MAX, Metadata
from agent.roleplay.chat.prompts.quotes import Kind, Quote

_KEYS: Final = {Kind.LORE: "lore", Kind.MEMORY: "memories", Kind.FEELINGS: "feelings", Kind.SUMMARY: "summary"}
_FIXED_BYTES: Final = 2048
"""For the keys, and the IDs of the first and last turn."""


def record(quotes: list[Quote], turns: list[Line]) -> Metadata:
    """`passages` are by conversation. `turns` has the first and the last stored message, and `more` counts the IDs that had no room."""
    told: dict[str, Any] = {"turns": [turns[0].id, turns[-1].id]} if turns else {}
    room = TOLD_BYTES_MAX - _FIXED_BYTES
    for quote in quotes:
        conversation = quote.section.conversation
        is_named = conversation in told.get("passages", ())
        room -= len(quote.id.encode()) + len('"",') + (0 if is_named else len(conversation.encode()) + len('"":[],'))
        if room < 0:
            told["more"] = told.get("more", 0) + 1
        elif conversation:
            told.setdefault("passages", {}).setdefault(conversation, []).append(quote.id)
        else:
            told.setdefault(_KEYS[quote.section.kind], []).append(quote.id)
    return told
