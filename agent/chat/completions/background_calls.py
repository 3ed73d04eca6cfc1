"""Recognizes the calls that a client makes about a chat, such as for its title, tags or summary.

Mistaking a real message for one loses little: the chat's next request repeats the message, which is stored then.
"""

import re
from typing import Final

from agent.chat.completions.transcript import ASSISTANT, CompletionRequest
from agent.chat.search.context_model import Passage

EDGE_LENGTH: Final = 1000
"""A task is stated at the start or the end of a message."""
QUOTE_LENGTH_MIN: Final = 12
_TASK: Final = re.compile(
    r"\b(?:generate|create|write|provide|suggest|give|produce)\b[^.\n]{0,60}\b(?:title|tags|follow-up questions)\b[^.\n]{0,100}"
    r"\b(?:conversation|chat|first message)\b",
    re.IGNORECASE,
)
_USER_LABEL: Final = re.compile(r"^\W{0,4}(?:user|human)\W{0,2}:", re.IGNORECASE | re.MULTILINE)
_ASSISTANT_LABEL: Final = re.compile(r"^\W{0,4}(?:assistant|ai)\W{0,2}:", re.IGNORECASE | re.MULTILINE)


def _states_task(text: str) -> bool:
    return bool(_TASK.search(text[:EDGE_LENGTH]) or _TASK.search(text[-EDGE_LENGTH:]))


def is_task(request: CompletionRequest) -> bool:
    """Whether the request asks for a chat's title or the like, or consists of a pasted chat."""
    if not request.transcript:
        return True
    text = request.transcript[-1].text
    if _states_task(text):
        return True
    if len(request.transcript) > 1:
        return False
    has_pasted_chat = "<chat_history>" in text or bool(_USER_LABEL.search(text) and _ASSISTANT_LABEL.search(text))
    return has_pasted_chat or any(_states_task(message.text) for message in request.instructions)


def is_aside(request: CompletionRequest) -> bool:
    """Whether only an instruction follows the last reply, as when SillyTavern summarizes, continues, or writes for the user."""
    return request.prefill is None and request.transcript[-1].role == ASSISTANT


def quotes_exchange(request: CompletionRequest, passages: list[Passage]) -> bool:
    """Whether a lone message repeats both sides of a stored chat, which reveals a task in any language."""
    if len(request.transcript) > 1:
        return False
    text = request.transcript[0].text[-16 * EDGE_LENGTH :]
    quoted = {(one.conversation, one.author) for one in passages if len(one.content) >= QUOTE_LENGTH_MIN and one.content in text}
    return len(quoted) > len({conversation for conversation, _ in quoted})
