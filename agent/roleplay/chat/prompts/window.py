"""Measures messages, and chooses which of the oldest to leave out of a prompt. Sizes are bytes of text."""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final, NamedTuple

from agent.roleplay.chat.personas.model import Payload
from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER
from agent.roleplay.chat.transcripts.roles import INSTRUCTION_ROLES
from agent.roleplay.chat.turns.model import HISTORY_BYTES_MAX

BYTES_PER_TOKEN: Final = 4
"""Of English prose."""
DENSE_BYTES_PER_TOKEN: Final = 3
"""Of code or Chinese. A prompt that must fit a stated window is measured by this."""
REPLY_TOKENS: Final = 512
"""A window keeps this much room for a reply whose request sets no limit."""
HISTORY_BYTES: Final = 16_000
"""Of the stored turns, unless the model's window is stated."""
KEPT_MESSAGES_MIN: Final = 4
"""Making room never drops this many of a client's latest messages."""
STEP_SHARE: Final = 0.35
"""Making room may drop this much more of the window than it must."""


class Window(NamedTuple):
    limit_bytes: int | None = None
    """Of the whole prompt. None while it is unknown."""
    history_bytes: int = HISTORY_BYTES
    makes_room: bool = False
    """The caller's own oldest turns give way to recalled text, and not only to pinned facts and feelings."""

    @classmethod
    def of(cls, window_tokens: int, reply_tokens: int = 0, *, makes_room: bool = False) -> Window:
        if not window_tokens:
            return cls(makes_room=makes_room)
        prompt_tokens = window_tokens - min(reply_tokens or REPLY_TOKENS, window_tokens // 2)
        limit_bytes = prompt_tokens * DENSE_BYTES_PER_TOKEN
        return cls(limit_bytes, min(limit_bytes, HISTORY_BYTES_MAX), makes_room)

    def within(self, limit_bytes: int) -> Window:
        return self._replace(limit_bytes=limit_bytes if self.limit_bytes is None else min(limit_bytes, self.limit_bytes))


def text_bytes(message: Payload) -> int:
    content = message.get("content")
    if isinstance(content, str):
        return len(content.encode())
    texts = (part.get("text") for part in content or () if isinstance(part, dict))
    return sum(len(text.encode()) for text in texts if isinstance(text, str))


def droppable(messages: Sequence[Payload], wanted_bytes: int, step_bytes: int = 0) -> int:
    """How many of a client's first messages to leave out, apart from the system messages among them, to gain this much room.

    The rest starts with the same role as the chat did, since some chat templates need that, and never with a tool's result.
    """
    places = [place for place, message in enumerate(messages) if message["role"] not in INSTRUCTION_ROLES]
    if not places or wanted_bytes <= 0:
        return 0
    first_role = messages[places[0]]["role"]
    gained = dropped = 0
    starts: list[int] = []
    for place in places[: max(len(places) - KEPT_MESSAGES_MIN + 1, 0)]:
        if gained and messages[place]["role"] == first_role in (USER, ASSISTANT):
            if starts and gained > wanted_bytes + step_bytes:
                break
            dropped = place
            if gained >= wanted_bytes:
                starts.append(place)
        gained += text_bytes(messages[place])
    return steady_start(starts, [repr(messages[place : place + 2]) for place in starts]) if starts else dropped


def steady_start(places: list[int], names: list[str]) -> int:
    """The place whose name has the lowest checksum.

    A growing chat offers mostly the same places in each turn. So its prompt starts alike for many turns, as the server's cache needs.
    """
    return min(zip(places, names, strict=True), key=lambda pair: blake2b(pair[1].encode()).digest())[0]
