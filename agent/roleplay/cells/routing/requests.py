"""Decides in which cell each request of the document and chat APIs runs."""

from contextlib import suppress
from typing import Final
from urllib.parse import unquote

from msgspec import MsgspecError, Raw, Struct, json
from msgspec.msgpack import Decoder, encode
from msgspec.structs import replace

from agent.documents.api.routes import ForwardedRequest, Reply, Routes
from agent.documents.interface.owners import Operation
from agent.documents.interface.routes import DocumentEndpoint, path_name, wait_time
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import partition_of
from agent.documents.residency import AT_HOME_PARAMETER, held_watch
from agent.roleplay.cells import names
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory.detached import has_detached_chats
from agent.roleplay.cells.moves.revocations import Revocations
from agent.roleplay.cells.moves.shared import SharedDocuments
from agent.roleplay.cells.routing.gathering import UNREACHABLE, Gathering
from agent.roleplay.cells.routing.listings import Listings
from agent.roleplay.cells.routing.router import CONFIRM, Routed, Router, Use
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION as PERSONAS
from agent.roleplay.chat.personas.request_names import persona_name
from agent.roleplay.chat.turns import api_keys
from agent.runtime.api.call import Call
from pilotfish.adapters.graph_ids import is_item_of

_KIND: Final = "request"
_REVOCATIONS: Final = f"{api_keys.COLLECTION}/".encode()
_MEMORY_WRITES: Final = frozenset({"personas.remember", "personas.forget", "personas.forget_matching"})
_WRITE_SHARED: Final = Operation("cells.write_shared", ForwardedRequest, Reply)


class _Addressed(Struct):
    """The fields of a body that bear on its cell."""

    conversation: str | None = None
    user: str | None = None
    author: str | None = None
    id: str | None = None
    lore: bool = False
    shared: bool = False


class _Import(Struct):
    messages: list[_Addressed]


_decode_import = json.Decoder(_Import).decode
_decode_addressed = json.Decoder(_Addressed).decode
_decode_fields = json.Decoder(dict[str, Raw]).decode
_decode_request = Decoder(ForwardedRequest).decode
_decode_reply = Decoder(Reply).decode


def _with_fields(body: bytes, **fields: object) -> bytes:
    return json.encode({**_decode_fields(body), **fields})


def _addressed(call: Call) -> _Addressed | None:
    """None for a malformed body, which the handler refuses."""
    with suppress(MsgspecError, ValueError, RecursionError):
        return _decode_addressed(call.body or b"{}")
    return None


def _authors(endpoint: DocumentEndpoint, call: Call, addressed: _Addressed) -> list[str]:
    """Return whose data a request adds to a chat, in order. A persona's own messages belong to no user."""
    messages = [addressed]
    if endpoint.handler == "conversations.import_messages":
        with suppress(MsgspecError, ValueError, RecursionError):
            messages += _decode_import(call.body).messages
    authors = dict.fromkeys(one.user or addressed.user or one.author for one in messages)
    return [author for author in authors if author and author != path_name(call)]


def _use_of(endpoint: DocumentEndpoint, call: Call) -> Use:
    if not endpoint.is_read:
        return Use.WRITE
    if AT_HOME_PARAMETER in call.plan.parameters:
        return Use.AT_HOME
    return Use.READ


class RequestRouter:
    def __init__(
        self,
        cell: Cell,
        routes: Routes,
        router: Router,
        gathering: Gathering,
        listings: Listings,
        shared: SharedDocuments,
        revocations: Revocations,
    ) -> None:
        self._revocations = revocations
        self._cell = cell
        self._routes = routes
        self._router = router
        self._gathering = gathering
        self._listings = listings
        self._shared = shared
        router.handlers[_KIND] = self._serve
        cell.forwarder.handle(_WRITE_SHARED, self._write_shared_here)

    async def handle(self, endpoint: DocumentEndpoint, call: Call) -> Reply:
        """Takes the place of the route's handler."""
        if endpoint.path.startswith("documents/"):
            return await self._handle_documents(endpoint, call)
        addressed = _addressed(call)
        if addressed is None:
            return await self._handle_here(endpoint, call)
        if endpoint.handler in _MEMORY_WRITES:
            return await self._write_memory(endpoint, call, addressed)
        identifier = endpoint.partition_by(call) if endpoint.partition_by else ""
        if not identifier:
            return await self._handle_here(endpoint, call)
        if endpoint.handler == "context.gather" and addressed.user and not addressed.shared:  # her data, wherever the chat is
            return await self._send(endpoint, call, addressed.user)
        if identifier in (addressed.conversation, call.plan.text("conversation")):
            authors = _authors(endpoint, call, addressed)
            if "/" in identifier or identifier == addressed.user:
                authors.insert(0, addressed.user or "")
            return await self._send(endpoint, call, identifier, *authors, persona=path_name(call))
        return await self._send(endpoint, call, identifier, addressed.user or "")

    async def _handle_documents(self, endpoint: DocumentEndpoint, call: Call) -> Reply:
        plan = call.plan
        collection, slash, document = path_name(call).partition("/")
        is_listing = endpoint.is_read and not slash
        if is_listing:
            document = plan.text("id")
        is_range = is_listing and not document
        if is_range:
            document = plan.text("prefix").rpartition("/")[0]
            if self._cell.others and await self._spans_names(DocumentKey(collection, document), call):
                if AT_HOME_PARAMETER in plan.parameters:
                    raise held_watch()
                return await self._listings.page(ForwardedRequest.of(endpoint, call), call)
        key = DocumentKey(collection, document)
        if name := names.name_of(key):
            user = unquote(name) if is_item_of(unquote(name), document) else plan.text("subject")
            if collection != PERSONAS:
                return await self._send(endpoint, call, document, near=user)
            if is_range or not (chat_id := ids.conversation_name(key)):
                return await self._send(endpoint, call, name, near=user)
            return await self._send(endpoint, call, chat_id, near=user, persona=ids.parse(key.id).persona)
        if names.is_shared(key) and not endpoint.is_read:
            return await self._write_shared(ForwardedRequest.of(endpoint, call), document)
        return await self._handle_here(endpoint, call)

    async def _spans_names(self, folder: DocumentKey, call: Call) -> bool:
        """Return whether the documents below an ID may have several homes."""
        name = names.name_of(folder)
        if not name or folder.collection != PERSONAS:
            return not name and names.has_names(folder.collection)
        home = (await self._router.run(Routed(name, Use.READ, call.plan.timeout_s, CONFIRM))).home
        return home is not None and await has_detached_chats(self._cell, home.cell, name, self._cell.requests.deadline(call))

    async def _write_memory(self, endpoint: DocumentEndpoint, call: Call, addressed: _Addressed) -> Reply:
        """A request without a user goes where lore is written, unless its ID is that of a user's memory, in any cell."""
        persona = persona_name(call)
        user = addressed.user
        memory_id = addressed.id or call.plan.text("id")
        if user is None and memory_id:
            user = await self._gathering.user_of_memory(persona, memory_id, self._cell.requests.deadline(call))
        request = ForwardedRequest.of(endpoint, call)
        if not user:
            return await self._write_shared(request, persona)
        if not addressed.lore:
            return await self._send(endpoint, call, user, near=user)
        of_lore = await self._write_shared(replace(request, body=_with_fields(request.body, user=None)), persona)
        own = replace(request, body=_with_fields(request.body, lore=False))
        of_user = await self._run(Routed(names.name_in(user), Use.WRITE, request.timeout_s, _KIND, encode(own)))
        forgotten = sum(json.decode(reply.body)["forgotten"] for reply in (of_lore, of_user))
        return replace(of_user, body=_with_fields(of_user.body, forgotten=forgotten))

    async def _handle_here(self, endpoint: DocumentEndpoint, call: Call) -> Reply:
        """The handler may gather parts from other cells. The response says if it is not the whole."""
        unreachable: set[str] = set()
        UNREACHABLE.set(unreachable)
        reply = await self._routes.run_handler(endpoint, call)
        if endpoint.handler == "personas.emotions":
            return replace(reply, body=_with_fields(reply.body, cell=self._cell.name))
        if not unreachable:
            return reply
        if endpoint.handler != "subjects.export":
            return replace(reply, body=_with_fields(reply.body, degraded=True, unreachable_cells=sorted(unreachable)))
        pending = json.decode(_decode_fields(reply.body)["pending"])
        pending += [f"cell {cell}" for cell in sorted(unreachable)]
        return replace(reply, body=_with_fields(reply.body, complete=False, pending=pending))

    async def _send(
        self, endpoint: DocumentEndpoint, call: Call, identifier: str, near: str = "", *further: str, persona: str = ""
    ) -> Reply:
        """Run a request at the home of an ID. With a persona, that is the ID of a chat."""
        payload = encode(ForwardedRequest.of(endpoint, call))
        name = names.name_in(identifier)
        routed_by = names.chat_name(identifier, persona) if persona else name
        request = Routed(routed_by, _use_of(endpoint, call), call.plan.timeout_s, _KIND, payload, wait_time(call))
        request = replace(request, near=names.name_in(near), further_authors=tuple(map(names.name_in, further)))
        request = replace(request, deletes_chat=endpoint.handler == "conversations.delete")
        return await self._run(replace(request, is_whole_name=name == identifier, is_chat=endpoint.path.startswith("personas/")))

    async def _run(self, request: Routed) -> Reply:
        answer = await self._router.run(request)
        reply = _decode_reply(answer.result)
        if answer.home is not None and self._router.is_remote(answer):
            return Reply(reply.body, reply.etag, cell=answer.home.cell)
        return reply

    async def _serve(self, payload: bytes, wait_s: float) -> bytes:
        request = _decode_request(payload)
        if "wait" in request.parameters:
            request.parameters["wait"] = b"%.3fs" % wait_s
        if request.handler == "documents.get" and request.name.startswith(_REVOCATIONS):
            await self._revocations.apply(request.name.removeprefix(_REVOCATIONS).decode())
        return encode(await self._routes.run_request(request))

    async def _write_shared(self, request: ForwardedRequest, identifier: str) -> Reply:
        cell = self._cell
        request = replace(request, partition=partition_of(identifier))
        deadline = cell.now() + request.timeout_s
        return await cell.call_nearest(cell.config.directory, request.partition, _WRITE_SHARED, request, deadline)

    async def _write_shared_here(self, request: ForwardedRequest, peer: str) -> Reply:
        assert request.partition is not None
        reply = await self._routes.run_request(request)
        await self._shared.publish(request.partition, request.timeout_s / 2)
        return Reply(reply.body, reply.etag)
