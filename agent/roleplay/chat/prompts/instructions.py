"""Tells a caller's instructions, which go with the character, from a client's own character, which takes its place."""

import re
from typing import Final

from agent.roleplay.chat.conversations.payloads import text_of
from agent.roleplay.chat.personas.model import Payload
from agent.roleplay.chat.transcripts.roles import INSTRUCTION_ROLES
from pilotfish.cards import Card

SEARCHED_LENGTH_MAX: Final = 65_536
EXCERPT_LENGTH: Final = 40
"""Two texts that share this much are copies of one card."""
EXCERPTS_MAX: Final = 16
GROUP_RULE: Final = "Several people take part. Their messages start with their names. Reply only as {{char}}, without a name in front."
_OF_AN_OWNER: Final = r"(?: [A-Z]\w*+\.?){0,3}(?:['’]s?\s| (?i:(?:AI |virtual )?assistant|chatbot|bot|platform|app|AI)\b)"
"""Follows a company's name, as in "You are Acme's assistant". That describes the product, and casts nobody."""
_CASTING: Final = re.compile(
    rf"\b(?i:you are|you're|act as|acting as|roleplay as|role-play as|role of|you play) [\"*]*[A-ZÀ-Þ](?![A-Z]{{2}})\w++(?!{_OF_AN_OWNER})"
    r"|['’]s next (?:reply|response|message)\b"
    r"|^\[Start a new (?i:group chat|chat)",
    re.MULTILINE,
)
"""A sentence that gives the model a name, or one that role-play front ends put around a card."""
_PLACEHOLDER: Final = re.compile(r"\n|\{\{\w+\}\}|<bot>|<user>", re.IGNORECASE)


def has_own_character(messages: list[Payload], card: Card) -> bool:
    """Whether the system messages cast the model in a role, or quote the card."""
    texts = [text_of(message)[:SEARCHED_LENGTH_MAX] for message in messages if message["role"] in INSTRUCTION_ROLES]
    text = "\n".join(texts)[:SEARCHED_LENGTH_MAX]
    if not text:
        return False
    if _CASTING.search(text):
        return True
    stretches = (stretch.strip() for stretch in _PLACEHOLDER.split(card.prompt, 4 * EXCERPTS_MAX))
    excerpts = [stretch[-EXCERPT_LENGTH:] for stretch in stretches if len(stretch) >= EXCERPT_LENGTH]
    return any(excerpt in text for excerpt in excerpts[:EXCERPTS_MAX])


def with_character(messages: list[Payload], character: str) -> list[Payload]:
    """The character follows the caller's first instructions in the same message, since some chat templates allow only one."""
    if not character:
        return messages
    if not messages or messages[0]["role"] not in INSTRUCTION_ROLES:
        return [{"role": "system", "content": character}, *messages]
    first, *rest = messages
    content = first.get("content")
    if isinstance(content, list):
        return [{**first, "content": [*content, {"type": "text", "text": character}]}, *rest]
    return [{**first, "content": f"{content}\n\n{character}" if content else character}, *rest]
