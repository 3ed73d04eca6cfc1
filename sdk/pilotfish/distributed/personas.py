"""`manager.ai_consensus_manager`: replicated persona state."""

from collections.abc import Mapping

from pilotfish.aio import AsyncSidecar
from pilotfish.personas import Memory
from pilotfish.portal import Portal


class AIConsensusManager:
    """An update returns once it is durable in the local region. Concurrent updates from other regions merge with it."""

    def __init__(self, portal: Portal, sidecar: AsyncSidecar) -> None:
        self._portal = portal
        self._sidecar = sidecar

    async def propose_ai_memory_update(self, ai_id: str, memory_id: str, content: str, importance_score: float = 0.5) -> None:
        await self._portal.run_async(self._sidecar.persona(ai_id).remember(content, id=memory_id, importance=importance_score))

    async def propose_emotional_state_update(self, ai_id: str, emotional_changes: Mapping[str, float]) -> None:
        """Add the changes to the persona's emotions, which stay within -1 and 1."""
        await self._portal.run_async(self._sidecar.persona(ai_id).feel(dict(emotional_changes)))

    async def get_ai_memories(self, ai_id: str, limit: int = 10) -> list[Memory]:
        """Return memories ranked by importance and recency."""
        return await self._portal.run_async(self._sidecar.persona(ai_id).recall(limit=limit))

    async def get_emotional_state(self, ai_id: str) -> dict[str, float]:
        return await self._portal.run_async(self._sidecar.persona(ai_id).emotions())
