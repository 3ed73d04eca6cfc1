"""Serves `/v1/personas/NAME/character`, on any agent that has `documents`."""

import asyncio
from typing import Final

from msgspec import Struct

from agent.documents.interface.routes import STARTED
from agent.documents.interface.subjects import Start
from agent.documents.keys import check_name
from agent.roleplay.chat import rules
from agent.roleplay.chat.characters.model import (
    NewCharacter,
    StoredCharacter,
    check_character_name,
    document_of,
    persona_of,
    read_character,
)
from agent.roleplay.chat.personas.context_model import LoreEntry, StoredCard
from agent.roleplay.chat.personas.request_names import persona_name
from agent.roleplay.chat.turns.calls import PersonaCalls, RouteCaller
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Endpoint, Parameter
from agent.runtime.api.errors import NO, ApiError, bad
from agent.runtime.api.typed import typed_api

CARD_BYTES_MAX: Final = 32 * 1024 * 1024
"""Of a request, whose card may have a large picture."""
_USER: Final = (Parameter("user", "Selects this user's own character instead of the shared one"),)


class FoundCharacter(Struct, frozen=True):
    character: StoredCharacter | None


def _user_of(call: Call) -> str:
    """An empty parameter is refused, or a missing variable would publish a private character."""
    if "user" not in call.plan.parameters:
        return ""
    user = check_name("user", call.plan.text("user"))
    if "/" in user:
        raise bad("user", user, "a name without a slash")
    return user


def _calls(routes: RouteCaller, call: Call) -> PersonaCalls:
    return PersonaCalls(routes, persona_name(call), b"", call.plan.timeout_s)


def _read_card(data: bytes) -> StoredCard:
    from pilotfish.cards import CardError, read_card

    try:
        card = read_card(data)
    except CardError as error:
        raise ApiError(400, "bad_request", f"card: {error}", NO) from None
    return StoredCard(card.name, card.prompt, card.greetings, [LoreEntry(**entry) for entry in card.lore])


async def _put(routes: RouteCaller, call: Call, new: NewCharacter) -> FoundCharacter:
    calls = _calls(routes, call)
    check_character_name(calls.persona)
    user = _user_of(call)
    card = await asyncio.to_thread(_read_card, new.card) if new.card else None
    persona = persona_of(calls.persona, user)
    character = StoredCharacter(card, new.prompt, new.model, new.remember, new.make_room, persona, new.window_tokens, new.summarize)
    calls.shared_parameters |= Start.of(call.plan).parameters()
    await calls.put_document(document_of(calls.persona, user), character)
    return FoundCharacter(character)


async def _get(routes: RouteCaller, call: Call) -> FoundCharacter:
    return FoundCharacter(await read_character(_calls(routes, call), _user_of(call)))


async def _delete(routes: RouteCaller, call: Call) -> FoundCharacter:
    calls = _calls(routes, call)
    await calls.call("documents.delete", name=document_of(calls.persona, _user_of(call)))
    return FoundCharacter(None)


API: Final = typed_api(
    Endpoint(
        "PUT",
        "personas/{name}/character",
        _put,
        summary="Create or replace the character that the completions endpoint serves under this name",
        query=(*_USER, STARTED),
        body=NewCharacter,
        response=FoundCharacter,
        access=rules.write_persona,
        body_bytes_max=CARD_BYTES_MAX,
    ),
    Endpoint(
        "GET",
        "personas/{name}/character",
        _get,
        summary="Read a character",
        query=_USER,
        response=FoundCharacter,
        access=rules.read_persona,
    ),
    Endpoint(
        "DELETE",
        "personas/{name}/character",
        _delete,
        summary="Delete a character, but not its chats and memories",
        query=_USER,
        response=FoundCharacter,
        access=rules.write_persona,
    ),
    name="The persona's name",
)
"""Its owner is a `RouteCaller`."""
