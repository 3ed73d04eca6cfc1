"""The operations that members may run at a data agent, and the grants that each needs. Any other operation is for data agents only."""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

from agent.core.access import Operation, RequiredGrant
from agent.documents.api import endpoints as documents
from agent.documents.api.routes import ForwardedRequest
from agent.documents.changes.subscriptions import Follow
from agent.documents.replication.network import Broadcast
from agent.roleplay.browser.issuing import TOKEN_ENDPOINTS, TokenOrder
from agent.roleplay.cells import endpoints as cells
from agent.roleplay.cells.routing.scenes import SceneRequest
from agent.roleplay.chat import endpoints as chat
from agent.roleplay.chat.characters import model as characters
from agent.roleplay.chat.personas.model import COLLECTION as PERSONAS
from agent.roleplay.chat.replies import token_batches
from agent.roleplay.chat.turns import api_keys
from agent.roleplay.rooms.room import PRESENCE_QUERY
from agent.roleplay.scenes import api as scenes
from agent.roleplay.scenes.ordering import prefix_of
from agent.roleplay.scenes.records import COLLECTION as SCENES
from agent.runtime.api.declaration import Endpoint

_ROOMS: Final = "rooms"
_ENDPOINTS: Final = {endpoint.handler: endpoint for api in (documents.API, chat.API, cells.API) for endpoint in api.endpoints}
_SCENE_ENDPOINTS: Final = {f"{endpoint.method} /v1/{endpoint.path}": endpoint for endpoint in scenes.API.endpoints}
_OWN_CHARACTER: Final = re.compile(r"([^/]+)~[0-9a-f]{16}/")
"""The start of an ID that `characters.persona_of` has named."""
_ANY_DOCUMENTS: Final = RequiredGrant("documents")


class ApiRequest(NamedTuple):
    """A request of the application API, which needs what its endpoint declares. Without an endpoint, that is the admin role."""

    endpoint: Endpoint[Any] | None
    name: bytes
    parameters: dict[str, bytes]
    body: bytes


Rule = Callable[[Any], Iterable[ApiRequest | RequiredGrant]]
"""Takes an operation's query."""


def on_document(operation: Operation, collection: str, name: str) -> RequiredGrant:
    return RequiredGrant("documents", operation, f"{collection}/{name}".encode())


def _request(request: ForwardedRequest) -> Iterator[ApiRequest]:
    yield ApiRequest(_ENDPOINTS.get(request.handler), request.name, request.parameters, request.body)


def _scene_copy(query: Any) -> Iterator[RequiredGrant]:
    """It reads the scene of the same name in another group."""
    scene, _, _ = query.document.rpartition("/@")
    yield on_document("read", SCENES, f"{scene}/@")
    yield on_document("write", SCENES, query.document)


def _scene(request: SceneRequest) -> Iterator[ApiRequest]:
    yield ApiRequest(_SCENE_ENDPOINTS.get(request.route), request.name.encode(), request.parameters, request.body)


def _token(order: TokenOrder) -> Iterator[ApiRequest]:
    yield ApiRequest(TOKEN_ENDPOINTS[order.path], b"", {}, order.body)


def _reply_tokens(batch: bytes) -> Iterator[ApiRequest]:
    (endpoint,) = token_batches.API.endpoints
    yield ApiRequest(endpoint, b"", {}, batch)


def _topics(follow: Follow) -> Iterator[RequiredGrant]:
    for topic in follow.added:
        yield on_document("read", topic.collection, topic.name)


def _broadcast(broadcast: Broadcast) -> Iterator[RequiredGrant]:
    """An agent that loads a room asks for its participants, also when it only reads."""
    is_query = broadcast.collection == _ROOMS and broadcast.payload == PRESENCE_QUERY
    yield on_document("read" if is_query else "write", broadcast.collection, broadcast.topic)


RULES: Final[dict[str, Rule]] = {
    "owners": lambda _: [],
    "timeout_cause": lambda _: [],
    "request": _request,
    "tokens.issue": _token,
    "changes.follow": _topics,
    "broadcast": _broadcast,
    "reply.write": _reply_tokens,
    "reply.follow": lambda query: [RequiredGrant("documents", "read", query.key.document.label.encode())],
    "yjs.poll": lambda query: [on_document("read", *query.key)],
    "yjs.append": lambda query: [on_document("write", *query.key)],
    "yjs.remove": lambda query: [on_document("write", *query.key)],
    "yjs.versions": lambda query: [on_document("read", *query.room)],
    "yjs.load_version": lambda query: [on_document("read", *query.room)],
    "yjs.save_version": lambda query: [on_document("write", *query.room)],
    "yjs.delete_version": lambda query: [on_document("write", *query.room)],
    "scene.load": lambda query: [on_document("read", SCENES, query.document)],
    "scene.events": lambda query: [on_document("read", SCENES, query.document)],
    "scene.copy": _scene_copy,
    "scene.store": lambda query: [on_document("write", SCENES, query.document)],
    "cells.scene": _scene,
    "external.stores": lambda _: [RequiredGrant("documents", "read", b"")],
    "external.report": lambda _: [RequiredGrant("documents", "write", b"")],
    "token.check": lambda _: [_ANY_DOCUMENTS],
    "erasures.follow": lambda _: [_ANY_DOCUMENTS],
    "erasures.wait_removed": lambda _: [_ANY_DOCUMENTS],
}
"""By the operation's name."""
UNRECORDED: Final = frozenset({"broadcast", "reply.write", "yjs.append", "external.report", "erasures.follow"})
"""Keystrokes, a reply's tokens and background polls are audited only when they are refused."""


def equivalent(need: RequiredGrant) -> RequiredGrant | None:
    """The grant that an application needs for the room, scene or character that its agent keeps in this document."""
    if need.resource != "documents" or need.name is None:
        return None
    collection, _, name = need.name.decode(errors="replace").partition("/")
    if collection == _ROOMS:
        return RequiredGrant("rooms", need.operation, name.encode())
    if collection == SCENES:
        scene = name.rpartition("/@")[0]
        return RequiredGrant("state", need.operation, prefix_of(scene.encode()))
    if collection in (characters.SHARED, characters.PRIVATE):
        persona = name if collection == characters.SHARED else name.partition("/")[2]
        return on_document(need.operation, PERSONAS, f"{persona}/")
    if collection == PERSONAS and (own := _OWN_CHARACTER.match(name)):
        return on_document(need.operation, PERSONAS, f"{own[1]}/")
    if collection == api_keys.COLLECTION and name and need.operation == "read":
        return _ANY_DOCUMENTS
    return None
