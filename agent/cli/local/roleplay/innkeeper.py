"""A scripted persona. Replace `reply` with a call to your model."""

from typing import Final

from pilotfish import AsyncSidecar

NAME: Final = "Innkeeper"
SCRIPT: Final = {
    "dragon": ("Lower your voice, {player}. It has woken under the pass.", {"fear": 0.2, "curiosity": 0.1}),
    "gold": ("Now you have my attention, {player}. The best room is yours.", {"joy": 0.2}),
    "song": ("Sing, {player}, and your supper is free.", {"joy": 0.3}),
}
SMALL_TALK: Final = ("Tell me more, {player}.", {"curiosity": 0.1})


class Innkeeper:
    """Every region runs one. They share memories and emotions through the agent."""

    def __init__(self, sidecar: AsyncSidecar) -> None:
        self._persona = sidecar.persona("innkeeper")

    async def reply(self, player: str, text: str) -> str:
        if "remember" in text.lower():
            memories = await self._persona.recall(limit=1)
            return f"I remember this. {memories[0].content}" if memories else "Nobody has told me a thing tonight."
        topic = next((word for word in SCRIPT if word in text.lower()), "")
        line, emotions = SCRIPT.get(topic, SMALL_TALK)
        await self._persona.remember(f"{player} said: {text}", importance=0.9 if topic else 0.3, user=player)
        await self._persona.feel(emotions)
        return line.format(player=player)

    async def describe(self) -> dict[str, object]:
        return {"emotions": await self._persona.emotions(), "memories": [memory.content for memory in await self._persona.recall(limit=4)]}
