"""What each route of the application API needs. A route without a rule needs the admin role."""

from collections.abc import Iterator
from typing import Final

from msgspec.json import Decoder

from agent.features.access.policy import RequiredGrant
from agent.features.access.state_rules import STATE_RULES, operation_of, routes
from agent.objects.bodies import BatchBody, key_of
from agent.runtime.api.call import Call

_BATCH: Final = Decoder(BatchBody)


def _path(call: Call) -> bytes:
    """``namespace/key``, or the prefix ``namespace/`` if the request is about all of it."""
    name = call.plan.name
    return name if b"/" in name else name + b"/"


def _object(call: Call) -> Iterator[RequiredGrant]:
    fills = "lease" in call.plan.parameters or call.plan.flag("refresh")  # a fill lease makes other callers wait
    yield RequiredGrant("objects", "write" if fills else operation_of(call), _path(call))


def _batch(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("objects")
    body = call.read_body(_BATCH)
    body.check()
    for item in (*body.get, *body.put, *body.delete):
        yield RequiredGrant("objects", "read" if body.get else "write", _path(call) + key_of(item))


def _read_documents(call: Call) -> Iterator[RequiredGrant]:
    only = b"" if b"/" in call.plan.name else call.plan.parameters.get("id", b"")
    yield RequiredGrant("documents", "read", _path(call) + only)


def _persona(call: Call) -> Iterator[RequiredGrant]:
    recalls = call.plan.route.label.endswith("/recall")
    yield RequiredGrant("documents", "read" if recalls else operation_of(call), b"personas/%b/" % call.plan.name)


def _room_token(call: Call) -> Iterator[RequiredGrant]:
    from agent.rooms.api import TokenRequest  # loads the Yjs library, which only agents with rooms need

    yield RequiredGrant("rooms")
    request = call.read_body(Decoder(TokenRequest))
    yield RequiredGrant("rooms", request.access, request.room.encode())


def _user_token(call: Call) -> Iterator[RequiredGrant]:
    """A caller can delegate only what it may do itself."""
    from agent.browser.api import UserTokenRequest
    from agent.scenes.ordering import prefix_of

    yield RequiredGrant("documents")
    grant = call.read_body(Decoder(UserTokenRequest))
    for collection, access in grant.collections.items():
        yield RequiredGrant("documents", access, f"{collection}/{grant.user}".encode())
    for persona, access in (*grant.conversations.items(), *grant.memories.items()):
        yield RequiredGrant("documents", access, f"personas/{persona}/".encode())
    for scene, access in grant.scenes.items():
        yield RequiredGrant("state", access, prefix_of(scene.encode()))
    for room, access in grant.rooms.items():
        yield RequiredGrant("rooms", access, room.encode())
    if grant.export or grant.erase:
        yield RequiredGrant("documents", "write" if grant.erase else "read", b"")


def _scene(call: Call) -> Iterator[RequiredGrant]:
    from agent.scenes.ordering import prefix_of

    yield RequiredGrant("state", operation_of(call), prefix_of(call.plan.name))


_ROOM_PATHS: Final = "room-content/{name} room-participants/{name} room-versions/{name} room-versions/{name}/restore"
_SCENE_PATHS: Final = " ".join(f"scenes/{{name}}{part}" for part in ("", "/turns", "/turn", "/events", "/actions", "/upgrade"))
_PERSONA_PARTS: Final = "memories", "recall", "emotions", "relationships", "messages", "changes", "conversations"
_PERSONA_PATHS: Final = " ".join(f"personas/{{name}}/{part}" for part in _PERSONA_PARTS)
RULES: Final = {
    **STATE_RULES,
    **routes("GET", "openapi.json", lambda call: []),
    **routes("GET", "objects", lambda call: [RequiredGrant("objects", role="viewer")]),
    **routes("GET", "hot", lambda call: [RequiredGrant("objects", "read", b"")]),
    **routes("GET PUT DELETE", "objects/{name}", _object),
    **routes("POST", "objects/{name}", _batch),
    **routes("GET", "documents", lambda call: [RequiredGrant("documents", role="viewer")]),
    **routes("GET", "documents/{name}", _read_documents),
    **routes("POST PUT PATCH DELETE", "documents/{name}", lambda call: [RequiredGrant("documents", "write", _path(call))]),
    **routes("GET DELETE", "subjects/{name} subjects/{name}/erasure", lambda call: [RequiredGrant("documents", operation_of(call), b"")]),
    **routes("POST", "queries/{name}", lambda call: [RequiredGrant("documents", "read", _path(call))]),
    **routes("GET", "conversations", lambda call: [RequiredGrant("documents", "read", b"personas/")]),
    **routes("GET POST PUT PATCH DELETE", _PERSONA_PATHS, _persona),
    **routes("GET POST DELETE", _SCENE_PATHS, _scene),
    **routes("GET", "rooms/{name}", lambda call: [RequiredGrant("rooms", "write", call.plan.name)]),
    **routes("GET POST DELETE", _ROOM_PATHS, lambda call: [RequiredGrant("rooms", operation_of(call), call.plan.name)]),
    **routes("POST", "room-tokens", _room_token),
    **routes("POST", "user-tokens", _user_token),
}
