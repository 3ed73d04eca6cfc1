"""The steps of a turn that the caller's agent takes for every interface."""

from collections.abc import Callable
from typing import NamedTuple

from msgspec.structs import replace

from agent.roleplay.chat.characters.catalog import Catalog
from agent.roleplay.chat.conversations.lines import USER
from agent.roleplay.chat.personas.context_model import MEMORY_BYTES, Context
from agent.roleplay.chat.personas.model import Payload
from agent.roleplay.chat.pipeline.moderation import Moderation, Screened
from agent.roleplay.chat.pipeline.stored_text import screened_context
from agent.roleplay.chat.prompts.assemble import Assembled, Draft, Recall, assemble
from agent.roleplay.chat.turns.model import PATIENCE_SHARE, HistoryWanted, TurnRequest
from agent.roleplay.chat.usage.ledger import Ledger
from agent.roleplay.chat.usage.plans import check_plan


class Admitted(NamedTuple):
    persona: str
    """Holds the conversation."""
    request: TurnRequest
    """For the owner."""
    history: HistoryWanted
    draft: Draft


def _recall_bytes(draft: Draft, *, has_whole_chat: bool) -> int:
    """A prompt without room for recalled text still asks for a little, which brings the pinned facts and the feelings."""
    if draft.recall is Recall.NOTHING:
        return 0
    wanted = draft.recall_bytes
    if has_whole_chat and draft.window.limit_bytes is not None:
        wanted = min(wanted, draft.window.limit_bytes - draft.own_bytes + draft.dropped_bytes(draft.dropped()))
    return max(wanted, MEMORY_BYTES)


class Pipeline:
    def __init__(self, catalog: Catalog, ledger: Ledger, moderation: Moderation | None = None) -> None:
        self.catalog = catalog
        self.ledger = ledger
        self._moderation = moderation
        self.start_summary: Callable[[str, Draft, str], None] | None = None
        """Set on an agent that has a model. It takes the persona, the draft, and the first message that needs no summary."""

    @property
    def is_moderated(self) -> bool:
        return self._moderation is not None and self._moderation.is_active

    async def check_plan(self, user: str, plan: str, timeout_s: float) -> None:
        """Begin a turn's admission. Raises ApiError."""
        await check_plan(self.ledger, user, plan, timeout_s * PATIENCE_SHARE)

    async def screen(self, user: str, messages: list[Payload]) -> Screened:
        """Let the plugins change or refuse the user's text. Raises ApiError."""
        if self._moderation is None or not self.is_moderated:
            return Screened(messages, [])
        return await self._moderation.transcript(user, messages)

    async def screen_text(self, user: str, text: str) -> str:
        """Raises ApiError."""
        screened = await self.screen(user, [{"role": USER, "content": text}])
        return str(screened.messages[0]["content"])

    async def screen_context(self, user: str, context: Context) -> Context:
        """For a prompt that the caller sends to the model itself. Raises ApiError."""
        if self._moderation is None or not self.is_moderated:
            return context
        return await screened_context(self._moderation, user, context)

    async def admit(self, persona: str, request: TurnRequest, draft: Draft, *, has_whole_chat: bool = False) -> Admitted:
        """`has_whole_chat` means that the caller sends the earlier turns itself. Raises ApiError."""
        history = HistoryWanted()
        if not has_whole_chat and draft.recall is not Recall.NOTHING:
            size = min(draft.window.history_bytes, draft.window.limit_bytes or draft.window.history_bytes)
            history = HistoryWanted(size, draft.character.summarizes)
        request = replace(request, bytes=_recall_bytes(draft, has_whole_chat=has_whole_chat), dropped=draft.dropped())
        return Admitted(persona, request, history, draft)

    def assemble(self, turn: Admitted, context: Context, query: str) -> Assembled:
        return assemble(turn.draft, context, query)

    def summarize(self, turn: Admitted, context: Context, prompt: Assembled) -> None:
        """Start to summarize the turns that this prompt has left out, unless the summary has them."""
        if self.start_summary is None or not (turn.history.summary and prompt.last_left_out and prompt.turns) or turn.request.dry_run:
            return
        summary = context.recent.summary if context.recent else None
        if summary is None or summary.through not in (prompt.last_left_out, *(line.id for line in prompt.turns)):
            self.start_summary(turn.persona, turn.draft, prompt.turns[0].id)
