"""Serves two steps that the completions endpoint takes itself, for a backend that calls the model: moderation, and a refusal."""

from typing import Any, Final, NamedTuple

from msgspec import Struct

from agent.roleplay.chat import rules
from agent.roleplay.chat.completions.refusals import Refusals, names_content
from agent.roleplay.chat.personas.model import Content, Name
from agent.roleplay.chat.personas.request_names import persona_name
from agent.roleplay.chat.pipeline.moderation import Moderation
from agent.roleplay.chat.turns.calls import PersonaCalls, RouteCaller
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Endpoint
from agent.runtime.api.typed import typed_api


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
    """The ID of the reply that has ended without output."""
    status: int
    error: Content
    """The provider's message or response."""


class Withdrawal(Struct, frozen=True):
    withdrawn: bool


async def _moderate(steps: Steps, call: Call, answers: ToolAnswers) -> ModeratedAnswers:
    if not steps.moderation.is_active:
        return ModeratedAnswers(answers.values)
    (result,) = await steps.moderation.withheld(answers.user, [{"response": answers.values}])
    return ModeratedAnswers(result["response"])


async def _withdraw(steps: Steps, call: Call, failure: ModelError) -> Withdrawal:
    """The error may be of any call that the backend has made, so its status alone is no evidence."""
    if not names_content(failure.status, failure.error.encode()):
        return Withdrawal(withdrawn=False)
    refusals = Refusals(PersonaCalls(steps.routes, persona_name(call), b"", call.plan.timeout_s), failure.user)
    return Withdrawal(await refusals.withdraw_exchange(failure.conversation, failure.reply))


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
        _withdraw,
        summary="Report a model's error, and remove the user's message if the provider has refused its content",
        body=ModelError,
        response=Withdrawal,
        access=rules.write_persona,
    ),
    name="The persona's name",
)
"""Its owner is `Steps`."""
