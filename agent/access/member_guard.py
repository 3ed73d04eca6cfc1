"""Checks what other members ask of this agent's documents against the grants of their certificates.

The operations that members may run at a data agent, and the grants that each needs. Any other operation is for data agents only.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from agent.access.api_guard import needs_of
from agent.access.audit import AuditLog
from agent.access.ledger_use import is_ledger_use
from agent.access.policy import Policy
from agent.access.readers import returns_data
from agent.access.targets import target_of, target_of_document
from agent.core.access import Operation, RequiredGrant
from agent.core.identity.policy import identity_matches
from agent.documents.api import endpoints as documents
from agent.documents.api.requests import sender_of
from agent.documents.api.routes import ForwardedRequest
from agent.documents.changes.subscriptions import Follow
from agent.documents.replication.members import OnResponse, member_identity
from agent.documents.replication.network import Broadcast
from agent.documents.stored_names import REFUSED_MESSAGES
from agent.fleet.coordinator.access_control import ANONYMOUS, Caller
from agent.framework.config import Settings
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
from agent.runtime.api.call import BufferedCall, Call
from agent.runtime.api.declaration import Endpoint
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.plan import CallPlan, Route
from agent.runtime.api.router import Router

if TYPE_CHECKING:
    from agent.proxy.tls_contexts import WorkloadTls

_ROOMS: Final = "rooms"
_ENDPOINTS: Final = {endpoint.handler: endpoint for api in (documents.API, chat.API, cells.API) for endpoint in api.endpoints}
_SCENE_ENDPOINTS: Final = {f"{endpoint.method} /v1/{endpoint.path}": endpoint for endpoint in scenes.API.endpoints}
_OWN_CHARACTER: Final = re.compile(r"([^/]+)~[0-9a-f]{16}/")
"""The start of an ID that `characters.persona_of` has named."""
_ANY_DOCUMENTS: Final = RequiredGrant("documents")
_WRITE_PERSONAS: Final = RequiredGrant("documents", "write", f"{PERSONAS}/".encode())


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
    if collection in (characters.SHARED, characters.PRIVATE, REFUSED_MESSAGES):
        persona = name if collection == characters.SHARED else name.partition("/")[2]
        return on_document(need.operation, PERSONAS, f"{persona}/")
    if collection == PERSONAS and (own := _OWN_CHARACTER.match(name)):
        return on_document(need.operation, PERSONAS, f"{own[1]}/")
    if collection == api_keys.COLLECTION and name and need.operation == "read":
        return _ANY_DOCUMENTS
    return None


def _agent_name(peer: str) -> str:
    """The name that the peer has claimed."""
    return peer.partition("#")[0]


class GrantGuard:
    """Implements `MemberGuard`."""

    def __init__(
        self,
        settings: Settings,
        audit: AuditLog,
        policy: Callable[[], Policy],
        router: Callable[[], Router],
        workload: Callable[[], WorkloadTls | None],
    ) -> None:
        assert settings.access is not None and settings.access.members is not None and settings.documents is not None
        self.is_strict = settings.access.members.mode == "strict"
        self.expects_certificate = settings.identity is not None
        self.on_grants_changed: Callable[[], None] = lambda: None
        self._data_agents = settings.access.members.data_agents
        self._has_store = settings.documents.role != "client"
        self._audit = audit
        self._policy = policy
        self._router = router
        self._workload = workload
        self._sender = sender_of("")

    def certificate(self) -> WorkloadTls | None:
        return self._workload()

    def is_data_agent(self, identity: str) -> bool:
        domain = identity.split("/")[2]  # the handshake has checked it
        return any(identity_matches(pattern, identity, domain) for pattern in self._data_agents)

    def is_unlisted_store(self) -> bool:
        workload = self._workload()
        return self._has_store and workload is not None and not self.is_data_agent(workload.identity)

    def check(self, peer: str, operation: str, query: Any) -> OnResponse | None:
        rule = RULES.get(operation)
        if rule is None:
            self.record_refusal(peer, operation)
            raise ApiError(403, "forbidden", f"{operation} is only for access.members.data_agents", NO)
        is_recorded = operation not in UNRECORDED
        on_response = None
        for demand in rule(query):
            if isinstance(demand, ApiRequest):
                on_response = self._check_request(peer, self._call_of(demand), is_recorded=is_recorded)
            else:
                self._check_document(peer, operation, demand, is_recorded=is_recorded)
        return on_response

    def may_read(self, peer: str, collection: str, name: str) -> bool:
        return not self.is_strict or self._first_unmet(self._caller(peer), [on_document("read", collection, name)]) is None

    def record_refusal(
        self, peer: str, action: str, reason: str = "this is only for access.members.data_agents", *, is_enforced: bool = True
    ) -> None:
        error = ApiError(403, "forbidden", reason, NO)
        self._audit.denied(self._caller(peer), _agent_name(peer), action, error, is_enforced=is_enforced)

    def _caller(self, peer: str) -> Caller:
        identity = member_identity(peer)
        return self._policy().workload(identity) if identity else ANONYMOUS

    def _call_of(self, request: ApiRequest) -> Call:
        endpoint = request.endpoint
        route = None if endpoint is None else self._router().route_of(endpoint)
        method = "POST" if endpoint is None else endpoint.method
        plan = CallPlan(self._sender, method, route or Route("request", None, endpoint=endpoint), request.name, request.parameters, 0.0)
        call = BufferedCall(plan)
        call.body = request.body
        return call

    def _check_request(self, peer: str, call: Call, *, is_recorded: bool) -> OnResponse | None:
        caller = self._caller(peer)
        unmet = self._first_unmet(caller, needs_of(call))
        if unmet is not None and not self._keeps_ledger(caller, call):
            self._deny(peer, call.plan.route.label, unmet, target_of(call))
        elif is_recorded and self._audit.trail is not None and self._audit.covers(call):
            action = call.plan.route.label
            if returns_data(action) and "wait" not in call.plan.parameters:
                return self._audit.admitted_read(caller, _agent_name(peer), action, target_of(call))
            self._audit.admitted(caller, _agent_name(peer), action, target_of(call))
        return None

    def _keeps_ledger(self, caller: Caller, call: Call) -> bool:
        endpoint = call.plan.route.endpoint
        return endpoint is not None and is_ledger_use(endpoint.handler, call) and self._policy().allows_part(caller, _WRITE_PERSONAS)

    def _check_document(self, peer: str, operation: str, need: RequiredGrant, *, is_recorded: bool) -> None:
        caller = self._caller(peer)
        if (unmet := self._first_unmet(caller, [need])) is not None:
            self._deny(peer, operation, unmet, target_of_document(need.name or b""))
        elif is_recorded and self._audit.covers_operation(need.operation):
            self._audit.admitted(caller, _agent_name(peer), operation, target_of_document(need.name or b""))

    def _first_unmet(self, caller: Caller, needs: Iterable[RequiredGrant]) -> RequiredGrant | None:
        policy = self._policy()
        for need in needs:
            if policy.allows(caller, need):
                continue
            other = equivalent(need)
            if other is None or not policy.allows(caller, other):
                return other or need
        return None

    def _deny(self, peer: str, action: str, unmet: RequiredGrant, target: dict[str, str]) -> None:
        caller = self._caller(peer)
        error = ApiError(403, "forbidden", f"{caller.name} needs {unmet} at the data agents", NO)
        self._audit.denied(caller, _agent_name(peer), action, error, target, is_enforced=self.is_strict)
        if self.is_strict:
            raise error
