"""Finds the character behind a model's name: one from the configuration, or else the user's own, or else a shared one."""

import asyncio
import math
import time
from pathlib import Path
from typing import Final, NamedTuple

from cachetools import FIFOCache
from msgspec import MsgspecError, Raw, Struct
from msgspec.structs import asdict

from agent.core.table_budget import TABLES_BYTES_MAX
from agent.roleplay.chat.characters.model import PRIVATE, SHARED, StoredCharacter, check_character_name, persona_of, read_character
from agent.roleplay.chat.completions_config import CompletionsConfig, CompletionsPersona
from agent.roleplay.chat.personas.context_model import StoredCard
from agent.roleplay.chat.personas.stories import Reach
from agent.roleplay.chat.turns.calls import PersonaCalls, RouteCaller
from agent.roleplay.chat.turns.model import PATIENCE_SHARE
from agent.runtime.api.errors import ApiError
from pilotfish.cards import Card, read_card

CARD_PROMPT: Final = "You are {{char}}. Stay in character."
"""Precedes a card that has no prompt beside it."""
ENTRY_BYTES: Final = 500
LISTED_MAX: Final = 100
"""Of the shared characters, and of a user's own."""
PAGES_MAX: Final = 10
SHARED_NAMES_S: Final = 2.0
"""How long the list of shared characters is reused."""


class Character(NamedTuple):
    persona: str
    """Holds its chats and memories."""
    model: str
    prompt: str
    card: Card
    makes_room: bool
    remembers: Reach
    window_tokens: int = 0
    summarizes: bool = False

    def system_prompt(self, user_name: str) -> str:
        return self.card.fill(f"{self.prompt}\n\n{self.card.prompt}".strip(), user_name)

    @property
    def size(self) -> int:
        return ENTRY_BYTES + len(self.prompt) + len(self.card.prompt) + sum(len(entry["content"]) for entry in self.card.lore)


def _character(config: CompletionsConfig, persona: str, settings: CompletionsPersona | StoredCharacter, card: Card | None) -> Character:
    prompt = settings.prompt or ("" if card is None else CARD_PROMPT)
    model = settings.model or config.model or persona
    window_tokens = settings.window_tokens or config.window_tokens
    card = card or Card(persona, "", [], [])
    return Character(persona, model, prompt, card, settings.make_room, settings.remember, window_tokens, settings.summarize)


def card_of(stored: StoredCard) -> Card:
    return Card(stored.name, stored.prompt, [], list(map(asdict, stored.lore)))


def load_character(config: CompletionsConfig, persona: str) -> Character:
    """One from the configuration. Raises OSError or CardError."""
    settings = config.personas[persona]
    card = read_card(Path(settings.card).read_bytes()) if settings.card else None
    return _character(config, persona, settings, card)


class _Listed(Struct):
    id: str
    value: Raw


class _Page(Struct):
    documents: list[_Listed]
    cursor: str
    more: bool


class Catalog:
    def __init__(self, config: CompletionsConfig, configured: dict[str, Character], routes: RouteCaller, timeout_s: float) -> None:
        self.configured = configured
        self._config = config
        self._routes = routes
        self._timeout_s = timeout_s * PATIENCE_SHARE
        self._remembered: FIFOCache[tuple[str, str], Character] = FIFOCache(math.inf, lambda character: character.size)
        """By persona and user, for a storage outage."""
        self._bytes_max = TABLES_BYTES_MAX
        self._shared_names: list[str] = []
        self._shared_names_until = 0.0

    @property
    def used_bytes(self) -> int:
        return int(self._remembered.currsize)

    def resize(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        while self._remembered.currsize > bytes_max:
            self._remembered.popitem()

    async def find(self, persona: str, user: str) -> Character | None:
        """While storage fails, a character that this user has used lately is served from memory. Raises ApiError for any other."""
        if persona in self.configured:
            return self.configured[persona]
        try:
            check_character_name(persona)
        except ApiError:
            return None
        try:
            character = await self._read(persona, user)
        except ApiError:
            if (persona, user) in self._remembered:
                return self._remembered[persona, user]
            raise
        self._remember(persona, user, character)
        return character

    def blank(self, persona: str) -> Character:
        """Stands in for the character of a persona that has none."""
        return _character(self._config, persona, CompletionsPersona(), None)

    async def _read(self, persona: str, user: str) -> Character | None:
        calls = PersonaCalls(self._routes, persona, b"", self._timeout_s)
        owners = [user, ""] if user else [""]
        try:
            found = await asyncio.gather(*(read_character(calls, owner, user) for owner in owners))
        except MsgspecError:  # written through the document API in another shape
            return None
        for owner, stored in zip(owners, found, strict=True):
            if stored is not None:
                character = _character(self._config, persona, stored, None if stored.card is None else card_of(stored.card))
                return character._replace(persona=persona_of(persona, owner))
        return None

    def _remember(self, persona: str, user: str, character: Character | None) -> None:
        self._remembered.pop((persona, user), None)
        if character is not None and character.size <= self._bytes_max:
            self._remembered[persona, user] = character
            self.resize(self._bytes_max)

    async def names(self, user: str, granted: list[str]) -> list[str]:
        """The configured characters, the user's own, those of `granted` that exist, and the first shared ones.

        The cost does not depend on the number of characters. While storage fails, the list has only those that are known without it.
        """
        unknown = [name for name in granted if name not in self.configured][:LISTED_MAX]
        lookups = (self._own_names(user), *(self._if_existing(name, user) for name in unknown), self._first_shared_names())
        found = await asyncio.gather(*lookups, return_exceptions=True)
        names = list(self.configured)
        for some in found:
            if isinstance(some, list):
                names += some
            elif not isinstance(some, ApiError):
                raise some
        return list(dict.fromkeys(names))

    async def _if_existing(self, persona: str, user: str) -> list[str]:
        return [persona] if await self.find(persona, user) else []

    async def _own_names(self, user: str) -> list[str]:
        return [name.removeprefix(f"{user}/") for name in await self._list(PRIVATE, prefix=f"{user}/")] if user else []

    async def _first_shared_names(self) -> list[str]:
        if time.monotonic() >= self._shared_names_until:
            self._shared_names = await self._list(SHARED)
            self._shared_names_until = time.monotonic() + SHARED_NAMES_S
        return self._shared_names

    async def _list(self, collection: str, **parameters: str) -> list[str]:
        """A page also has the deleted documents."""
        calls = PersonaCalls(self._routes, collection, b"", self._timeout_s)
        names: list[str] = []
        for _ in range(PAGES_MAX):
            page = await calls.query(_Page, "documents.get", limit=str(LISTED_MAX), **parameters)
            names += [one.id for one in page.documents if bytes(one.value) != b"null"]
            if not page.more or len(names) >= LISTED_MAX:
                break
            parameters["after"] = page.cursor
        return sorted(names[:LISTED_MAX])
