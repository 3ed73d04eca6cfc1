"""Serves two steps that the completions endpoint takes itself, for a backend that calls the model: moderation, and a refusal."""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from msgspec import Struct

from agent.roleplay.chat import rules
from agent.roleplay.chat.conversations import lines, quoting
from agent.roleplay.chat.conversations.stored_message import INTERRUPTED, StoredMessage
from agent.roleplay.chat.personas.model import Content, MessageEdit, Name
from agent.roleplay.chat.personas.request_names import persona_name
from agent.roleplay.chat.pipeline.moderation import Moderation
from agent.roleplay.chat.pipeline.provider_errors import names_content
from agent.roleplay.chat.turns.calls import PersonaCalls, RouteCaller
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Endpoint
from agent.runtime.api.typed import typed_api

TAIL_MESSAGES: Final = 16
"""How far back a failed reply, and the messages before it, are looked for."""


class Steps(NamedTuple):
    moderation: Moderation
    routes: RouteCaller


class ToolAnswers(Struct, frozen=True, forbid_unknown_fields=True):
    user: Name
    values: list[Any]
    """Plugins see each string in them as a tool's result."""


class ModeratedAnswers(Struct, frozen=True):
    values: list[Any]
    """Their strings are masked, or replaced by `[removed]`."""


class ModelError(Struct, frozen=True, forbid_unknown_fields=True):
    user: Name
    conversation: Name
    reply: Name
    """The ID of the reply that has failed."""
    status: int
    error: Content
    """The provider's message or response."""


class SetAside(Struct, frozen=True):
    messages: list[str]
    """The IDs of those that later prompts leave out."""


async def _moderate(steps: Steps, call: Call, answers: ToolAnswers) -> ModeratedAnswers:
    if not steps.moderation.is_active:
        return ModeratedAnswers(answers.values)
    (result,) = await steps.moderation.withheld(answers.user, [{"response": answers.values}])
    return ModeratedAnswers(result["response"])


def _unaccepted(messages: list[StoredMessage], user: str) -> Iterator[StoredMessage]:
    """The last of these that no model has answered: the user's own, and tools' results."""
    for message in reversed(messages):
        if message.author == user or lines.role_of(message, user) == lines.TOOL:
            yield message
        elif message.content or message.parts:
            if message.parts and message.status == INTERRUPTED:
                yield message
            return


async def _set_aside(steps: Steps, call: Call, failure: ModelError) -> SetAside:
    """Nothing is deleted, since the cause may be other text in the prompt, or another call that the backend has made."""
    if not names_content(failure.status, failure.error.encode()):
        return SetAside([])
    calls = PersonaCalls(steps.routes, persona_name(call), b"", call.plan.timeout_s)
    tail = await calls.history(failure.conversation, TAIL_MESSAGES)
    end = next((place + 1 for place, message in enumerate(tail) if message.id == failure.reply), 0)
    suspects = list(_unaccepted(tail[:end], failure.user))
    for message in suspects:
        metadata = quoting.marked(message.metadata or {}, str(message.content), "") | {lines.REFUSED: True}
        await calls.call("conversations.edit_message", MessageEdit(metadata=metadata), conversation=failure.conversation, id=message.id)
    return SetAside([message.id for message in suspects])


API: Final = typed_api(
    Endpoint(
        "POST",
        "personas/{name}/moderate",
        _moderate,
        summary="Show a user's answers to tool calls to the plugins",
        body=ToolAnswers,
        response=ModeratedAnswers,
        access=rules.write_persona,
    ),
    Endpoint(
        "POST",
        "personas/{name}/refusal",
        _set_aside,
        summary="Report a model's error, and keep content that the provider has refused out of later prompts",
        body=ModelError,
        response=SetAside,
        access=rules.write_persona,
    ),
    name="The persona's name",
)
"""Its owner is `Steps`."""
