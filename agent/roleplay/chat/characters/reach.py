"""Looks up a character's setting `remember`, for the requests that do not state it."""

import time
from typing import Final, NamedTuple

from msgspec import MsgspecError

from agent.documents.interface.service import Changed, State
from agent.roleplay.chat.characters.model import NAME_LENGTH_MAX, PRIVATE, SHARED, name_of, read_character
from agent.roleplay.chat.completions_config import CompletionsConfig
from agent.roleplay.chat.personas.stories import Reach
from agent.roleplay.chat.turns.calls import PersonaCalls, RouteCaller
from agent.runtime.api.errors import ApiError

FRESH_S: Final = 2.0
"""A change at another owner takes effect within this time."""
TIMEOUT_S: Final = 2.0
PERSONAS_MAX: Final = 10_000


class _Known(NamedTuple):
    reach: Reach
    until: float


class Reaches:
    """Caches the settings, so that a popular persona's turns do not all read one document."""

    def __init__(self, config: CompletionsConfig | None, routes: RouteCaller) -> None:
        self._configured = {} if config is None else config.personas
        self._routes = routes
        self._known: dict[str, _Known] = {}

    def on_commit(self, changed: Changed | None, before: State) -> None:
        if self._known and any(key.collection in (SHARED, PRIVATE) for key in changed or ()):
            self._known.clear()

    async def find(self, persona: str, user: str) -> Reach:
        """Return the setting. While it cannot be read, the last known holds, or the narrowest."""
        if persona in self._configured:
            return self._configured[persona].remember
        known = self._known.get(persona)
        if known is not None:
            if time.monotonic() < known.until:
                return known.reach
            self._keep(persona, known.reach)  # other requests do not wait for this read
        try:
            return self._keep(persona, await self._read(persona, user))
        except ApiError:
            return self._keep(persona, "chat" if known is None else known.reach)

    def _keep(self, persona: str, reach: Reach) -> Reach:
        if len(self._known) >= PERSONAS_MAX:
            del self._known[next(iter(self._known))]
        self._known[persona] = _Known(reach, time.monotonic() + FRESH_S)
        return reach

    async def _read(self, persona: str, user: str) -> Reach:
        name = name_of(persona, user)
        user = "" if name == persona else user
        if len(name) > NAME_LENGTH_MAX:
            return "story"
        try:
            stored = await read_character(PersonaCalls(self._routes, name, b"", TIMEOUT_S), user)
        except MsgspecError:  # written through the document API in another shape
            return "story"
        return "story" if stored is None else stored.remember
