"""Divides the model's window among a prompt's parts, and puts them in order.

By priority, the parts are the character and the caller's own messages, the chat's latest turns, the *required* quotes (pinned facts,
feelings and the summary), and what recall has found. Older turns fill the rest.
"""

from collections.abc import Sequence
from datetime import UTC, tzinfo
from enum import Enum, auto
from itertools import takewhile
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from agent.roleplay.chat.characters.catalog import Character
from agent.roleplay.chat.conversations.lines import ASSISTANT, TOOL, USER
from agent.roleplay.chat.personas.context_model import Context, Fact, Line, Recent
from agent.roleplay.chat.personas.model import Payload
from agent.roleplay.chat.prompts import history, instructions, quotes, window
from agent.roleplay.chat.prompts.block_tags import defused
from agent.roleplay.chat.prompts.history import Cast
from agent.roleplay.chat.prompts.quotes import Quote
from agent.roleplay.chat.prompts.window import Window
from agent.roleplay.chat.transcripts.roles import INSTRUCTION_ROLES, may_hold_question

BLOCK_SHARE: Final = 0.4
"""Of a full window: how much the older turns leave to the block, unless the required quotes need more."""
REQUIRED_BYTES_MAX: Final = 16_000
"""Unless the model's window is stated."""
LATEST_LINES: Final = 3
"""With the newest message, these precede the pinned facts, as far as they fit half the window."""
SCANNED_LINES: Final = 2
"""A key in this many of the latest turns brings a card's lore into the prompt."""


class Recall(Enum):
    """What a prompt may quote."""

    EVERYTHING = auto()
    LORE = auto()
    NOTHING = auto()


class Draft(NamedTuple):
    """All that a prompt is made of, apart from what is stored."""

    character: Character
    cast: Cast
    messages: list[Payload]
    """The caller's own: instructions, and then the newest message or a whole transcript."""
    window: Window
    recall_bytes: int
    conversation: str = ""
    recall: Recall = Recall.EVERYTHING
    user_name: str = "User"
    zone: tzinfo = UTC
    has_character: bool = True
    """False if the caller has sent its own."""
    encoded: Sequence[Any] = ()
    """`messages` as they were sent. Those that need no change stay so."""
    is_plain: bool = False
    """The model has refused the prompt, so it gets no block, and only the text of the stored turns."""

    @property
    def character_text(self) -> str:
        if not self.has_character:
            return ""
        rule = self.character.card.fill(instructions.GROUP_RULE, "") if self.cast.is_group else ""
        return f"{self.character.system_prompt(self.user_name)}\n\n{rule}".strip()

    @property
    def own_bytes(self) -> int:
        return len(self.character_text.encode()) + sum(map(window.text_bytes, self.messages))

    def dropped(self, required_bytes: int = 0) -> int:
        """How many of the caller's first messages the model does not get."""
        limit_bytes = self.window.limit_bytes
        if limit_bytes is None or not (required_bytes or self.window.makes_room):
            return 0
        recall_bytes = min(self.recall_bytes, int(BLOCK_SHARE * limit_bytes)) if self.window.makes_room else 0
        wanted_bytes = self.own_bytes + max(recall_bytes, min(required_bytes, limit_bytes // 2)) - limit_bytes
        return window.droppable(self.messages, wanted_bytes, int(window.STEP_SHARE * limit_bytes))

    def dropped_bytes(self, dropped: int) -> int:
        return sum(window.text_bytes(message) for message in self.messages[:dropped] if message["role"] not in INSTRUCTION_ROLES)


class Assembled(NamedTuple):
    messages: list[Any]
    block: str
    quotes: list[Quote]
    turns: list[Line]
    """The stored messages that it has."""
    last_left_out: str
    """The ID of the stored message before those, or an empty string."""
    pins_left_out: int
    size: int
    """In bytes of text."""


def card_lore(draft: Draft, query: str, recent: Recent | None) -> list[Fact]:
    """A client that has its own copy of the card adds that lore itself."""
    if not (draft.has_character and draft.character.card.lore and (query or recent)):
        return []
    latest = [line.text for line in recent.lines[-SCANNED_LINES:]] if recent else []
    return [Fact(quotes.CARD, text) for text in draft.character.card.lore_for("\n".join([*latest, query]), draft.user_name)]


def _pins(draft: Draft, context: Context) -> list[Quote]:
    allowed = [pin for pin in context.pins if pin.is_lore or draft.recall is Recall.EVERYTHING]
    return [quotes.quote_lore(pin) if pin.is_lore else quotes.quote_memory(pin, draft.zone) for pin in allowed]


def _state(draft: Draft, context: Context) -> list[Quote]:
    """The required quotes that follow the pinned facts."""
    if draft.recall is not Recall.EVERYTHING:
        return []
    felt = quotes.quote_feelings("mood", "Your mood", context.mood)
    felt += quotes.quote_feelings("relationship", "Towards the user", context.relationship)
    summary = context.recent and context.recent.summary
    return [*felt, quotes.quote_summary(summary)] if summary else felt


def _recalled(draft: Draft, context: Context, query: str, turns: list[Line]) -> list[list[Quote]]:
    """By source. Passages that the prompt has among its turns are left out."""
    lore = list(map(quotes.quote_lore, card_lore(draft, query, context.recent) + context.lore))
    if draft.recall is not Recall.EVERYTHING:
        return [lore]
    cast = draft.cast
    speakers = {cast.speaker: "You"} if cast.is_group else {USER: "User", ASSISTANT: "You", cast.user: "User", cast.speaker: "You"}
    shown = {(draft.conversation, line.id) for line in turns}
    texts = {query, *(line.text for line in turns)}
    unseen = [one for one in context.passages if one.content not in texts and (one.conversation, one.id) not in shown]
    passages = [quotes.quote_passage(one, speakers, draft.zone) for one in unseen]
    return [lore, [quotes.quote_memory(one, draft.zone) for one in context.memories], passages]


def _history_room(draft: Draft, lines: list[Line], room: int | None, required_bytes: int) -> int:
    if room is None:
        return draft.window.history_bytes
    reserved = max(required_bytes, min(required_bytes + draft.recall_bytes, int(BLOCK_SHARE * room)))
    last_reply = min(sum(map(history.size_of, lines[-1:])), room - min(required_bytes, room // 2))
    latest = min(sum(map(history.size_of, lines[-LATEST_LINES:])), room // 2)
    return min(draft.window.history_bytes, max(room - reserved, last_reply, latest))


def _stored_lines(draft: Draft, recent: Recent) -> tuple[list[Line], list[Line]]:
    """The earlier lines, and the stored question if the turn answers one. That is never cut, like a question that the caller sends."""
    lines = [line for line in (*recent.lines, recent.question) if line is not None and draft.cast.hears(line)]
    if draft.is_plain:
        lines = [replace(line, extra=None) for line in lines if line.text and line.role != TOOL]
    is_asked = bool(lines) and lines[-1] == recent.question and lines[-1].role == USER
    return (lines[:-1], lines[-1:]) if is_asked else (lines, [])


def assemble(draft: Draft, context: Context, query: str) -> Assembled:
    """`query` is the text that the context was chosen for."""
    lines, asked = _stored_lines(draft, context.recent) if context.recent else ([], [])
    pins = [] if draft.recall is Recall.NOTHING else _pins(draft, context)
    required = [] if draft.is_plain else pins + _state(draft, context)
    limit_bytes = draft.window.limit_bytes
    required_bytes = min(quotes.size_of(required), limit_bytes or REQUIRED_BYTES_MAX)

    dropped = draft.dropped(required_bytes)
    size = draft.own_bytes - draft.dropped_bytes(dropped) + sum(map(history.size_of, asked))
    room = None if limit_bytes is None else max(limit_bytes - size, 0)
    earlier = history.latest(lines, _history_room(draft, lines, room, required_bytes), draft.cast)
    size += sum(map(history.size_of, earlier))
    turns = earlier + asked
    messages, encoded = _in_order(draft, dropped, turns, is_from_store=context.recent is not None)

    place = next((place for place in reversed(range(len(messages))) if may_hold_question(messages[place])), None)
    budget_bytes = required_bytes + draft.recall_bytes
    selection = quotes.Selection(budget_bytes if limit_bytes is None else min(budget_bytes, limit_bytes - size))
    if place is not None and not draft.is_plain and draft.recall is not Recall.NOTHING:
        for quote in required:
            selection.add(quote)
        selection.share(_recalled(draft, context, query, turns))
    chosen = selection.in_order()
    block = quotes.render(chosen, draft.zone)

    final = [_for_model(message, block if index == place else "", encoded) for index, message in enumerate(messages)]
    last_left_out = lines[-len(earlier) - 1].id if len(earlier) < len(lines) else ""
    pins_left_out = sum(pin not in selection for pin in pins) + (context.more_pins if pins else 0)
    return Assembled(final, block, chosen, turns, last_left_out, pins_left_out, size + len(block.encode()))


def _in_order(draft: Draft, dropped: int, turns: list[Line], *, is_from_store: bool) -> tuple[list[Payload], dict[int, Any]]:
    """The stored turns go between the caller's first instructions and its other messages. Also returns `encoded`, by `id()`."""
    encoded = dict(zip(map(id, draft.messages), draft.encoded, strict=False))
    own = [message for place, message in enumerate(draft.messages) if place >= dropped or message["role"] in INSTRUCTION_ROLES]
    own = instructions.with_character(own, draft.character_text)
    if not is_from_store:
        return own, encoded
    leading = list(takewhile(lambda message: message["role"] in INSTRUCTION_ROLES, own))
    following = own[len(leading) :]
    stored = history.messages_of(turns, draft.cast, following)
    if stored and following and (both := history.joined(stored[-1], following[0])):
        stored, following = stored[:-1], [both, *following[1:]]
    if not following and not (stored and stored[-1]["role"] != ASSISTANT):
        following = [history.GO_ON if stored else history.BEGINNING]
    return leading + stored + following, encoded


def _for_model(message: Payload, block: str, encoded: dict[int, Any]) -> Any:
    sent = message.get("content")
    is_instruction = message["role"] in INSTRUCTION_ROLES and not may_hold_question(message)
    content = sent if is_instruction else defused(sent)
    if block:
        content = [{"type": "text", "text": block}, *content] if isinstance(content, list) else block + (content or "")
    return encoded.get(id(message), message) if content == sent else {**message, "content": content}
