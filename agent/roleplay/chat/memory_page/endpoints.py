"""Declares the routes behind the memory page."""

from typing import Final

from agent.roleplay.chat import rules
from agent.roleplay.chat.memory_page import model
from agent.roleplay.chat.memory_page.api import KEY_ISSUED_AT, MemoryApi
from agent.runtime.api.declaration import Endpoint, Parameter
from agent.runtime.api.typed import TypedEndpoint, typed_api
from agent.runtime.api.user_request import UserRequest, forbidden

_QUERY: Final = (
    Parameter("user", "The user; a user token supplies its own"),
    Parameter(KEY_ISSUED_AT, "Refuses the request if the user's API keys have been revoked since this Unix time"),
)


def _manage_own_memory(request: UserRequest) -> None:
    if not request.grant.manage_memory:
        raise forbidden("the token lacks the grant manage_memory")
    request.require("the conversations of", request.grant.conversations_of(request.name), request.name, write=True)
    request.set_parameter_to_user("user")
    request.pass_token()
    if request.grant.api_key:
        request.parameters[KEY_ISSUED_AT] = repr(request.token.issued_at).encode()


def _route(method: str, action: str, summary: str, body: type | None, response: type) -> TypedEndpoint:
    return Endpoint(
        method,
        f"memory/{{name}}/{action}",
        getattr(MemoryApi, action),
        summary=summary,
        query=_QUERY,
        body=body,
        response=response,
        access=rules.read_persona if method == "GET" else rules.write_persona,
        browser=_manage_own_memory,
        browser_cost=3,
        accepts_api_keys=True,
    )


API: Final = typed_api(
    _route("GET", "overview", "List a user's chats with a persona, and its facts about them", None, model.MemoryOverview),
    _route("POST", "recall", "Show what a question would recall", model.MemoryQuestion, model.Recollection),
    _route("POST", "messages", "List a chat's stored messages, with their hidden texts", model.ChatSelection, model.StoredMessages),
    _route("POST", "pin", "Store a fact about the user with the highest importance", model.NewPin, model.ListedFact),
    _route("POST", "forget", "Forget or correct a fact or a passage, or forget a chat or a story", model.Forgetting, model.Forgotten),
    _route("POST", "repetitions", "Find the user's facts and messages that may repeat a text", model.RepetitionSearch, model.Repetitions),
    name="The persona's name",
)
