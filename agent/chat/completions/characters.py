"""The configured personas, with their cards."""

import re
from pathlib import Path
from typing import Final, NamedTuple

from agent.chat.completions.config import CompletionsConfig
from pilotfish.cards import Card, read_card

_PLACEHOLDER: Final = re.compile(r"(?P<char>\{\{char\}\}|<bot>)|(?P<user>\{\{user\}\}|<user>)|\{\{original\}\}", re.IGNORECASE)


class Character(NamedTuple):
    persona: str
    model: str
    prompt: str
    card: Card

    def system_prompt(self, user_name: str) -> str:
        return self._fill(f"{self.prompt}\n\n{self.card.prompt}".strip(), user_name)

    def lore_for(self, text: str, user_name: str) -> list[str]:
        """The card's constant entries, and those with a key in the text."""
        folded = text.casefold()
        entries = [entry for entry in self.card.lore if not entry["keys"] or any(key.casefold() in folded for key in entry["keys"])]
        return [self._fill(entry["content"], user_name) for entry in entries]

    def _fill(self, text: str, user_name: str) -> str:
        names = {"char": self.card.name, "user": user_name or "User", None: ""}
        return _PLACEHOLDER.sub(lambda match: names[match.lastgroup], text)


def load_character(config: CompletionsConfig, persona: str) -> Character:
    """Raises OSError or CardError."""
    settings = config.personas[persona]
    model = settings.model or config.model or persona
    if not settings.card:
        return Character(persona, model, settings.prompt, Card(persona, "", [], []))
    card = read_card(Path(settings.card).read_bytes())
    return Character(persona, model, settings.prompt or "You are {{char}}. Stay in character.", card)
