"""Declares the routes for OpenAI's and Anthropic's clients. Their handlers name methods of `api.CompletionsApi`."""

from collections.abc import Iterator
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.json import Decoder

from agent.core.access import RequiredGrant
from agent.core.schema import ANYTHING, Named
from agent.roleplay.chat.completions.formats.messages_reply import anthropic_error
from agent.roleplay.chat.turns import api_keys
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Api, Endpoint, Media, Parameter, for_browsers, needs
from agent.runtime.api.errors import ApiError
from agent.runtime.api.user_request import UserRequest

BODY_BYTES_MAX: Final = 64 * 1024 * 1024
"""A request repeats the whole chat, with its images. `byte_budget` bounds all requests together."""
MISTYPED_BASES: Final = ("", "/", "/v1/", "/v1/v1", "/v1/chat/completions")
"""Clients differ in what they append to the URL that a user enters, and some show only "Not Found" of an error."""


def openai_error(error: ApiError) -> dict[str, object]:
    """`detail` is for programs that read the application API's format."""
    kinds = {401: "authentication_error", 403: "permission_error", 429: "rate_limit_error"}
    kind = "server_error" if error.status >= 500 else kinds.get(error.status, "invalid_request_error")
    return {"error": {"message": error.detail, "type": kind, "param": None, "code": error.code}, "detail": error.detail}


_ForClients: Final = partial(Endpoint, browser=UserRequest.pass_token, accepts_api_keys=True, format_error=openai_error)
"""A route for chat clients. Its handler checks a token's grant, since it also accepts tokens on the application API."""


class _Addressed(Struct):
    model: str


def _write_persona(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("documents")
    persona = call.read_body(Decoder(_Addressed)).model.partition("/")[0]
    yield RequiredGrant("documents", "write", f"personas/{persona}/".encode())


def _write_revocation(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("documents", "write", f"{api_keys.COLLECTION}/".encode() + call.plan.name)


_Turn: Final = partial(
    _ForClients,
    headers=(
        Parameter("Pilotfish-User", "The user, instead of the body's `user`"),
        Parameter("Pilotfish-User-Name", "The user's display name, for `{{user}}`"),
        Parameter("Pilotfish-Chat", "Names the conversation, so that the request needs only the newest message"),
        Parameter("Pilotfish-Regenerate", "`true` makes that message replace the chat's last exchange"),
        Parameter("Pilotfish-Plan", "Limits the user's tokens, as in `20000/day, 300000/month`"),
        Parameter("Pilotfish-Character", "`true` adds the character to any system message, and `false` never adds it"),
        Parameter("Pilotfish-Story", "Selects a story, as the model `PERSONA/STORY` does"),
        Parameter("Pilotfish-Store", "`false` for a background call, or `true` for a message that looks like one"),
        Parameter("Pilotfish-Recall", "`false` adds nothing to the prompt, as for a reply that other people will read"),
        Parameter("Pilotfish-Time-Zone", "The user's IANA time zone, instead of `chat.time_zone`"),
    ),
    response=Media(("application/json", "text/event-stream"), ANYTHING),
    access=_write_persona,
    body_bytes_max=BODY_BYTES_MAX,
    other_bases=MISTYPED_BASES,
)

API: Final = Api(
    endpoints=(
        _Turn(
            "POST",
            "chat/completions",
            "complete",
            summary="Chat with a persona, in the format of OpenAI's Chat Completions",
            body=Named("ChatCompletionRequest", {"type": "object", "required": ["model", "messages"]}),
        ),
        _Turn(
            "POST",
            "responses",
            "create_response",
            summary="Chat with a persona, in the format of OpenAI's Responses API",
            body=Named("ResponseRequest", {"type": "object", "required": ["model", "input"]}),
        ),
        _Turn(
            "POST",
            "messages",
            "create_message",
            summary="Chat with a persona, in the format of Anthropic's Messages API",
            query=for_browsers(Parameter("beta", "Has no effect")),
            body=Named("MessageRequest", {"type": "object", "required": ["model", "messages"]}),
            format_error=anthropic_error,
        ),
        _ForClients(
            "POST",
            "conversations",
            "create_conversation",
            summary="Make up a name for the Responses API's `conversation`. The chat is stored with its first turn",
            body=Named("ConversationRequest", {"type": "object"}),
            is_body_optional=True,
            response=Named("NewConversation", {"type": "object", "required": ["id", "object"]}),
            access=needs(RequiredGrant("documents")),
        ),
        _ForClients(
            "POST",
            "completions",
            "refuse_other_api",
            summary="Tell a client of OpenAI's text completions API to choose Chat Completions",
            body=Named("OtherApiRequest", {"type": "object"}),
            access=needs(),
            body_bytes_max=BODY_BYTES_MAX,
            other_bases=MISTYPED_BASES,
        ),
        _ForClients(
            "GET",
            "models",
            "list_models",
            summary="List the personas that are served as models",
            response=Named("ModelList", {"type": "object", "required": ["object", "data"]}),
            access=needs(RequiredGrant("documents")),
            other_bases=MISTYPED_BASES,
        ),
        _ForClients(
            "GET",
            "models/{name}",
            "get_model",
            summary="Describe one of those personas",
            response=Named("Model", {"type": "object", "required": ["id", "object"]}),
            access=needs(RequiredGrant("documents")),
        ),
        Endpoint(
            "DELETE",
            "api-keys/{name}",
            "revoke_api_keys",
            summary="Revoke the API keys that have been issued to this user so far",
            response=Named("RevokedApiKeys", {"type": "object", "required": ["revoked_at"]}),
            access=_write_revocation,
            is_audited=True,
        ),
    ),
    error=Named("CompletionError", {"type": "object", "required": ["error"]}),
    errors=(400, 401, 403, 404, 413, 429, 502, 503),
    path_parameters={"name": "The model, or the user whose keys are revoked"},
)
