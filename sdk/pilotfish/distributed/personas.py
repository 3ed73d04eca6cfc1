"""`manager.ai_consensus_manager`: replicated persona state."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from pilotfish.aio import AsyncSidecar
from pilotfish.errors import NotConfigured
from pilotfish.personas import Memory, Persona
from pilotfish.portal import Portal

MANAGER_USER: Final = "pilotfish:manager"
"""Owns the memories that name no user. They may well be about one, so they must not become lore."""


def _owner(user_id: str) -> str:
    if user_id == MANAGER_USER:
        raise ValueError(f"user_id: {MANAGER_USER!r} is reserved")
    return user_id or MANAGER_USER


class AIConsensusManager:
    """An update returns once it is durable in the local region. Concurrent updates from other regions merge with it."""

    def __init__(self, portal: Portal, sidecar: AsyncSidecar, refusal: str = "") -> None:
        self._portal = portal
        self._sidecar = sidecar
        self._refusal = refusal

    def _persona(self, ai_id: str) -> Persona:
        if self._refusal:
            raise NotConfigured(self._refusal, "not_found", 404)
        return self._sidecar.persona(ai_id)

    async def propose_ai_memory_update(
        self, ai_id: str, memory_id: str, content: str, importance_score: float = 0.5, user_id: str = "", *, started_at: float | None = None
    ) -> None:
        """Store or replace a memory. Without `user_id`, it enters no user's prompt. `started_at` is that of `Persona.since`."""
        persona = self._persona(ai_id).since(started_at)
        await self._portal.run_async(persona.remember(content, id=memory_id, importance=importance_score, user=_owner(user_id)))

    async def propose_emotional_state_update(self, ai_id: str, emotional_changes: Mapping[str, float]) -> None:
        """Add the changes to the persona's emotions, which stay within -1 and 1."""
        await self._portal.run_async(self._persona(ai_id).feel(dict(emotional_changes)))

    async def get_ai_memories(self, ai_id: str, limit: int = 10, user_id: str = "") -> list[Memory]:
        """Return the lore and the memories that were stored with this `user_id`, or with none, ranked by importance and recency."""
        memories = await self._portal.run_async(self._persona(ai_id).recall(limit, user=_owner(user_id), lore=True))
        return [replace(memory, user=None) if memory.user == MANAGER_USER else memory for memory in memories]

    async def get_emotional_state(self, ai_id: str) -> dict[str, float]:
        return await self._portal.run_async(self._persona(ai_id).emotions())
