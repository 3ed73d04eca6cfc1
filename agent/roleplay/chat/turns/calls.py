"""The operations of the store that a turn is made of. Each runs at the owner of its partition, without access control."""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from hashlib import blake2b
from typing import Any

from msgspec import MsgspecError, Raw, Struct
from msgspec.json import Decoder, decode, encode

from agent.roleplay.chat.conversations.forgetting import Trace
from agent.roleplay.chat.conversations.hidden_branches import Placed
from agent.roleplay.chat.conversations.stored_message import StoredMessage
from agent.roleplay.chat.personas import stories
from agent.roleplay.chat.personas.context_model import Context, ContextQuery, Search
from agent.roleplay.chat.personas.model import MessageImport, NewMessage
from agent.runtime.api.user_request import TOKEN_PARAMETER

RouteCaller = Callable[[str, str, dict[str, bytes], bytes, float], Awaitable[bytes]]
"""Takes a route's handler, the name in its path, its parameters, its body and a timeout. See `Routes.call`."""
_decode_message = Decoder(StoredMessage).decode


class _Page(Struct):
    messages: list[Raw]
    deleted_traces: list[Trace] = []


class _Position(Struct):
    position: str = ""


def read_message(raw: Raw | bytes) -> StoredMessage:
    try:
        return _decode_message(raw)
    except MsgspecError:  # written through the document API in another shape
        return StoredMessage()


class PersonaCalls:
    """`token` is the user token's parameter, or empty for a backend. Methods raise ApiError."""

    def __init__(self, routes: RouteCaller, persona: str, token: bytes, timeout_s: float, request_key: str = "") -> None:
        self.persona = persona
        self._request_key = request_key or secrets.token_hex(16)
        self.timeout_s = timeout_s
        self.time_zone = ""
        """The user's, for recall. Empty: the owner's default."""
        self.emptied: dict[str, list[Trace]] = {}
        """By conversation, the traces of those that `history` has found without any message left."""
        self.has_token = bool(token)
        self._routes = routes
        self.shared_parameters = {TOKEN_PARAMETER: token} if token else {}

    def without_token(self) -> PersonaCalls:
        """For the persona's reply, which the user's token may not write. Opening it has checked the token, and an erasure deletes it."""
        return PersonaCalls(self._routes, self.persona, b"", self.timeout_s)

    def new_id(self, purpose: str) -> str:
        """A request that is repeated with its idempotency key gets the same ID for the same purpose."""
        return blake2b(f"{purpose}/{self._request_key}".encode(), digest_size=12).hexdigest()

    def new_conversation(self, user: str, story: str) -> str:
        return stories.prefix(user, story) + self.new_id("conversation")[:16]

    async def call(self, handler: str, body: object = None, *, name: str = "", **parameters: str) -> bytes:
        """`name` replaces the persona's in the route's path."""
        encoded = {key: value.encode() for key, value in parameters.items()} | self.shared_parameters
        payload = b"" if body is None else encode(body)
        return await self._routes(handler, name or self.persona, encoded, payload, self.timeout_s)

    async def query[T](self, kind: type[T], handler: str, body: object = None, **parameters: Any) -> T:
        return decode(await self.call(handler, body, **parameters), type=kind)

    def zone_parameter(self) -> dict[str, str]:
        return {"time_zone": self.time_zone} if self.time_zone else {}

    async def context(self, query: ContextQuery) -> Context:
        return await self.query(Context, "context.gather", query, **self.zone_parameter())

    async def search(self, query: ContextQuery) -> Search:
        """Find the similar chats. Here that recalls too, while the owner leaves it for later."""
        found = await self.context(query)

        async def recall(final: ContextQuery) -> Context:
            return found if final == query else await self.context(final)

        return Search(found.chats, recall)

    async def before_writing(self, recalling: asyncio.Task[None]) -> None:
        """Keep the turn's writes from changing what it recalls."""
        await recalling

    async def history(self, conversation: str, limit: int) -> list[StoredMessage]:
        page = await self.query(_Page, "conversations.history", conversation=conversation, limit=str(limit))
        if page.deleted_traces:
            self.emptied[conversation] = page.deleted_traces
        return list(map(read_message, page.messages))

    async def all_branches(self, conversation: str, limit: int, before: str = "") -> list[Placed]:
        options = {"limit": str(limit), "all_branches": "true", "before": before}
        page = await self.query(_Page, "conversations.history", conversation=conversation, **options)
        return [Placed(read_message(raw), decode(raw, type=_Position).position) for raw in page.messages if bytes(raw).startswith(b"{")]

    async def add_batch(self, conversation: str, batch: MessageImport) -> None:
        await self.call("conversations.import_messages", batch, conversation=conversation)

    async def add_turn(self, batch: MessageImport, reply: NewMessage) -> None:
        """Stores the last new messages, and opens their reply. The owner replaces this with a single change."""
        if batch.messages:
            await self.add_batch(reply.conversation, batch)
        await self.call("conversations.add_message", reply)
