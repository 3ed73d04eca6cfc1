"""Recognizes the calls that a client makes about a chat, such as for its title, a summary, or the emotion of a reply.

Mistaking a real message for one loses little: the header says so, and the chat's next request repeats the message, which is stored then.
Mistaking such a call for a message is repaired too, since the chat's next request replaces it.
"""

import re
from itertools import takewhile
from typing import Final

from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER, KeptMessage, SentMessage, latest_notes, newest_start
from agent.roleplay.chat.transcripts.wording import DISTINCTIVE_LETTERS, STOCK_LETTERS_MAX, Wording, letters_of

EDGE_LENGTH: Final = 1000
"""A task is stated at the start or the end of a message."""
QUOTE_LETTERS_MIN: Final = 10
QUOTED_SHARE: Final = 0.5
QUOTED_MESSAGES_MAX: Final = 8
"""How many of a chat's latest messages a side call is searched for."""
_LABELLING: Final = re.compile(
    r"\b(?:generate|create|write|provide|suggest|give|produce)\b[^.\n]{0,60}\b(?:title|tags|follow-up questions)\b[^.\n]{0,100}"
    r"\b(?:conversation|chat|first message)\b",
    re.IGNORECASE,
)
_REWORKING: Final = re.compile(
    r"\b(?:summari[sz]e|summary of|rewrite|rephrase|enhance)\b[^.\n]{0,80}"
    r"\b(?:conversation|chat|role[- ]?(?:play|story)|story so far|(?:following|this|user's|my) (?:message|text))\b"
    r"|^\W*(?:write your next reply from the point of view|continue (?:your|the) (?:last|following) (?:message|response))"
    r"|^\W*(?:ignore (?:all )?previous instructions\b|pause (?:your|the) role-?play)"
    r"|^\W*(?:in the next response i want you to provide|classify the |translate (?:the following|this) (?:\w+ ){0,2}(?:text|message))"
    r"|^\W*(?:just )?(?:say|reply with|respond with) \W?(?:test|ok)\W*$",
    re.IGNORECASE,
)
_SUMMARY_WORD: Final = re.compile(
    r"\bfasse\b.*\bzusammen\b|\brésumez?\b|\bresum[ae] (?:la|a|esta|nuestra|brevemente)\b|\briassumi\b"
    r"|резюмируй|перескажи|总结|總結|要約|요약",
    re.IGNORECASE,
)
_CHAT_WORD: Final = re.compile(r"gespräch|unterhaltung|conversa|диалог|разговор|бесед|对话|對話|会話|대화", re.IGNORECASE)
_TEMPLATE: Final = re.compile(r"#+ Task:|Your task is |Query: |History:\n|You have been provided with |.{0,100}\ban? (?:\w+ )?emoji\b")
_TASK_END: Final = re.compile(r"\w(?::\s|：)|\n\n|[\"“«「<`]")
_PERSONAL: Final = re.compile(
    r"\b(?:can|could|would|will|did|do) (?:you|u|i|we)\b|^\W*(?:i|we|s?he|they|my|let's|hey|hi)\b|[?？吗]\s*$", re.IGNORECASE
)
"""A client's task is a command. A person asks, or speaks of themself."""
_USER_LABEL: Final = re.compile(r"^\W{0,4}(?:user|human)\W{0,2}:", re.IGNORECASE | re.MULTILINE)
_ASSISTANT_LABEL: Final = re.compile(r"^\W{0,4}(?:assistant|ai)\W{0,2}:", re.IGNORECASE | re.MULTILINE)


def _states_labelling(text: str) -> bool:
    return bool(_LABELLING.search(text[:EDGE_LENGTH]) or _LABELLING.search(text[-EDGE_LENGTH:]))


def _first_paragraph(text: str) -> str:
    """Return the paragraph that would state a task, without the sentences that are personal."""
    paragraph = text[:EDGE_LENGTH].strip().partition("\n\n")[0]
    sentences = re.split(r"(?<=[.:!?：。！？\n])", paragraph)
    return "".join("x." if _PERSONAL.search(one) else one for one in sentences)


def is_labelling(messages: list[SentMessage], instruction: str) -> bool:
    """Whether the request asks for a chat's title or the like, or consists of a pasted chat. Such a request needs no memory.

    After a chat, only the first paragraph counts, since a preset may add the same instruction to every message.
    """
    if len(messages) > 1:
        newest = messages[newest_start(messages) :]
        return bool(newest) and _states_labelling(_first_paragraph(newest[0].text))
    text = messages[0].text
    has_pasted_chat = "<chat_history>" in text or bool(_USER_LABEL.search(text) and _ASSISTANT_LABEL.search(text))
    return has_pasted_chat or _states_labelling(text) or _states_labelling(instruction)


def is_reworking(messages: list[SentMessage], instruction: str, *, is_named: bool) -> bool:
    """Whether the request asks for a summary, or in English to rewrite, translate or classify, or tests the connection.

    A client that names its chat may never resend the message, so a lone message of its counts as speech.
    """
    start = newest_start(messages)
    if start == len(messages) or messages[start].role != USER or (is_named and not start):
        return False
    if not start and _is_task_prompt(instruction):
        return True
    return _states_reworking(_first_paragraph(messages[start].text))


def _states_reworking(text: str) -> bool:
    first_sentence = re.split(r"[.。\n]", text, maxsplit=1)[0]
    return bool(_REWORKING.search(text) or (_SUMMARY_WORD.search(first_sentence) and _CHAT_WORD.search(first_sentence)))


def _is_task_prompt(instruction: str) -> bool:
    """A system prompt states its task first, or right after a sentence such as "You are a translator"."""
    first, _, rest = instruction.strip()[:EDGE_LENGTH].partition(". ")
    is_preamble = first.lower().startswith("ignore ")  # a character's prompt may start so too
    return (not is_preamble and _states_reworking(first)) or bool(_REWORKING.match(rest))


def is_first_message(sent: SentMessage, history: list[KeptMessage]) -> bool:
    """Whether a lone message is speech, from a client that sends its tasks in the same way and under their chat's name.

    In a chat that has begun, only a repetition or a correction of the first message is. A task would wrap that in a template.
    """
    if _TEMPLATE.match(sent.text):
        return False
    first_turn = takewhile(lambda kept: not kept.is_generated, history)
    questions = [kept for kept in first_turn if kept.role == USER]
    if not history or any(sent.letters in letters_of(kept.text) for kept in questions):
        return True
    return any(sent.wording.resembles(kept.wording) and letters_of(kept.text) not in sent.letters for kept in questions)


def quotes_chat(messages: list[SentMessage], history: list[KeptMessage], instruction: int = 0) -> bool:
    """Tell whether a request that continues no chat hands a part of this one to the model.

    People repeat each other, so a quote needs a task: another `instruction`, or text before it.
    """
    if not messages or messages[-1].role != USER:
        return False
    newest = messages[-1].wording
    searched = history[-QUOTED_MESSAGES_MAX:] + history[:2]
    if any(kept.role == USER and newest.letters in kept.wording.letters for kept in searched):
        return False
    quoted = [kept for kept in searched if _is_quoted(kept.wording, newest)]
    length = sum(map(len, {kept.wording.letters for kept in quoted})) if any(kept.is_generated for kept in quoted) else 0
    is_lone = len(messages) == 1
    if is_lone and any(kept.role == ASSISTANT and newest.letters in kept.wording.letters for kept in searched):
        length = len(newest.letters)
    if instruction not in (0, latest_notes(history).instruction):
        is_last_reply = bool(length) and newest.letters == history[-1].wording.letters
        return length >= DISTINCTIVE_LETTERS or is_last_reply
    has_task = len(messages[-1].letters) > length and _TASK_END.search(messages[-1].text)
    return is_lone and length >= (DISTINCTIVE_LETTERS if has_task else STOCK_LETTERS_MAX)


def _is_quoted(stored: Wording, quoting: Wording) -> bool:
    """The client may have trimmed a reply, or dropped its prefill."""
    return stored.letters_in(quoting) >= max(QUOTE_LETTERS_MIN, QUOTED_SHARE * len(stored.letters))
