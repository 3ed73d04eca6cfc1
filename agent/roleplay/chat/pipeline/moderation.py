"""Shows a user's text to the plugins' `on_prompt` hooks before it is stored."""

from collections.abc import Callable
from typing import Any, NamedTuple

from agent.core.http.head import RequestHead
from agent.hooks.prompt_text import PromptText, Refusal, rewrite_texts
from agent.proxy.plugins.prompt_screen import PromptScreen
from agent.proxy.plugins.text_hooks import WITHHELD
from agent.roleplay.chat.conversations.lines import ASSISTANT, TOOL, USER
from agent.roleplay.chat.personas.model import Payload
from agent.runtime.api.errors import NO, ApiError


class Screened(NamedTuple):
    messages: list[Payload]
    """The list that was given, if nothing has changed."""
    texts: list[str]
    """Those that the plugins have passed, the newest last. The model's call need not show them again."""


def _error_of(refusal: Refusal) -> ApiError:
    return ApiError(refusal.status, "refused", refusal.message, NO)


def _newest_places(messages: list[Payload]) -> set[int]:
    """The user's last message unless it has a reply, or else the tools' last results."""
    places = set()
    for place in reversed(range(len(messages))):
        role = messages[place]["role"]
        if role == ASSISTANT:
            break
        if role in (USER, TOOL):
            places.add(place)
        if role == USER:
            break
    return places


class Moderation:
    """Methods raise ApiError for a refusal. Call them only while `is_active`."""

    def __init__(self, screen: PromptScreen, head_for: Callable[[str], RequestHead]) -> None:
        """`head_for` returns the head of a user's call to the model."""
        self._screen = screen
        self._head_for = head_for

    @property
    def is_active(self) -> bool:
        return self._screen.is_active

    async def _check(self, user: str, values: list[Any]) -> list[list[PromptText]]:
        """Return each value's texts after the plugins, in the order of `rewrite_texts`."""
        distinct: dict[tuple[str, str], PromptText] = {}
        found: list[list[PromptText]] = []

        def note(role: str, text: str) -> str:
            found[-1].append(distinct.setdefault((role, text), PromptText(text, role)))
            return text

        for value in values:
            found.append([])
            rewrite_texts(value, note)
        if (refusal := await self._screen.check(self._head_for(user), list(distinct.values()))) is not None:
            raise _error_of(refusal)
        return found

    async def rewritten(self, user: str, values: list[Any]) -> list[Any]:
        """Take new texts or messages, of which all must pass."""
        found = await self._check(user, values)
        if refusal := _first_refusal([one for texts in found for one in texts]):
            raise _error_of(refusal)
        return list(map(_with_texts, values, found, strict=True))

    async def withheld(self, user: str, values: list[Any]) -> list[Any]:
        """Take values whose refusal must not end the chat. `WITHHELD` replaces each text that is refused."""
        found = await self._check(user, values)
        allowed = [[one if one.refusal is None else PromptText(WITHHELD) for one in texts] for texts in found]
        return list(map(_with_texts, values, allowed, strict=True))

    async def queries(self, texts: list[str]) -> list[str] | None:
        """The texts of a search, or None instead of a refusal. It may be called at any time."""
        try:
            return await self.rewritten("", texts) if self.is_active else texts
        except ApiError:
            return None

    async def transcript(self, user: str, messages: list[Payload]) -> Screened:
        """Only the newest message can fail the request. An earlier one that is refused, which the client has kept, is left out."""
        places = [place for place, message in enumerate(messages) if message["role"] in (USER, TOOL)]
        found = dict(zip(places, await self._check(user, [messages[place] for place in places]), strict=True))
        newest = _newest_places(messages)
        kept = []
        for place, message in enumerate(messages):
            refusal = _first_refusal(found.get(place, []))
            if refusal is None:
                kept.append(_with_texts(message, found[place]) if place in found else message)
            elif place in newest:
                raise _error_of(refusal)
            elif message["role"] == TOOL:  # its call needs a result
                kept.append({**message, "content": WITHHELD})
        passed = [one.text for texts in found.values() for one in texts if one.refusal is None]
        return Screened(messages if kept == messages else kept, passed)


def _first_refusal(texts: list[PromptText]) -> Refusal | None:
    return next((one.refusal for one in texts if one.refusal is not None), None)


def _with_texts(value: Any, texts: list[PromptText]) -> Any:
    remaining = iter(texts)
    return rewrite_texts(value, lambda role, text: next(remaining).text)
