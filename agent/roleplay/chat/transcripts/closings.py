"""Reads the instructions that close a prompt, which tell what a request without a new message is for.

If they are those of the chat's ordinary turns, or a nudge to speak, the reply is speech. Any other instruction sets a task,
such as a summary or a draft of the user's message.
"""

import re
from collections.abc import Collection
from enum import Enum, auto
from typing import Final

from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER
from agent.roleplay.chat.transcripts.roles import INSTRUCTION_ROLES, SYSTEM_LABEL, Part
from agent.roleplay.chat.transcripts.wording import LABEL, line_key, lines_of, without_label

LINES_MAX: Final = 8
"""How many of a closing's last lines are remembered and compared."""
_NEXT_SPEAKER: Final = re.compile(r"write the next reply only as ", re.IGNORECASE)
_CONTINUE: Final = re.compile(r"continue (?:your|the) (?:last|following) (?:message|response)", re.IGNORECASE)
NUDGE: Final = re.compile(rf"^(?:{SYSTEM_LABEL})?\[(?:{_NEXT_SPEAKER.pattern}|{_CONTINUE.pattern})", re.IGNORECASE | re.MULTILINE)


class Purpose(Enum):
    REPLY = auto()
    EXTENSION = auto()
    """More text for the last reply, as with the button Continue."""
    TASK = auto()


def split(parts: list[Part]) -> tuple[list[Part], list[str]]:
    """The parts without a nudge in the user's role and the text after it, and the lines of all instructions since the last reply."""
    first_turn = next((place for place, part in enumerate(parts) if part.role not in INSTRUCTION_ROLES), 0)
    start = max((place for place, part in enumerate(parts) if part.role == ASSISTANT), default=first_turn)
    chat = parts[:start]
    closing: list[str] = []
    for part in parts[start:]:
        if part.role == USER and (nudge := _closing_nudge(part.text)):
            closing += lines_of(part.text[nudge.start() :])
            if speech := part.text[: nudge.start()].rstrip():
                chat.append(part._replace(text=speech))
            continue
        if part.role in INSTRUCTION_ROLES:
            closing += lines_of(part.text)
        chat.append(part)
    return chat, closing


def _closing_nudge(text: str) -> re.Match[str] | None:
    """In a prompt that is one message, a nudge before further turns of both sides is part of the chat."""
    nudges = list(NUDGE.finditer(text))
    if not nudges:
        return None
    later_paragraphs = text[nudges[-1].end() :].split("\n\n")
    earlier = text[: nudges[-1].start()]
    labels = {label[0] for label in map(LABEL.match, later_paragraphs[:LINES_MAX]) if label}
    speakers = [label for label in labels if f"\n\n{label}" in earlier]
    return nudges[-1] if len(speakers) < 2 else None


def purpose_of(closing: list[str], usual: Collection[int]) -> Purpose:
    """`usual` has the keys of the lines that the chat's ordinary turns have had. Clients put a task after all else."""
    unusual = [line for line in closing[-LINES_MAX:] if line_key(line) not in usual and line_key(without_label(line)) not in usual]
    if any(NUDGE.match(line) and _CONTINUE.search(line) for line in closing):
        is_last = not unusual or unusual[-1].endswith("]")  # the nudge may quote several lines of the reply
        return Purpose.EXTENSION if is_last else Purpose.TASK
    return Purpose.REPLY if not unusual or _NEXT_SPEAKER.search(unusual[-1]) else Purpose.TASK
