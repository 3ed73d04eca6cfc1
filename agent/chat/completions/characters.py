"""The configured personas, with their cards."""

from pathlib import Path
from typing import NamedTuple

from agent.chat.completions.config import CompletionsConfig
from agent.chat.personas.stories import Reach
from pilotfish.cards import Card, read_card


class Character(NamedTuple):
    persona: str
    model: str
    prompt: str
    card: Card
    makes_room: bool = False
    remembers: Reach = "story"

    def system_prompt(self, user_name: str) -> str:
        return self.card.fill(f"{self.prompt}\n\n{self.card.prompt}".strip(), user_name)


def load_character(config: CompletionsConfig, persona: str) -> Character:
    """Raises OSError or CardError."""
    settings = config.personas[persona]
    model = settings.model or config.model or persona
    if not settings.card:
        return Character(persona, model, settings.prompt, Card(persona, "", [], []), settings.make_room, settings.remember)
    card = read_card(Path(settings.card).read_bytes())
    return Character(persona, model, settings.prompt or "You are {{char}}. Stay in character.", card, settings.make_room, settings.remember)
