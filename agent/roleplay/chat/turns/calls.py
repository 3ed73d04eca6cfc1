"""The operations of the store that a turn is made of. Each runs at the owner of its partition, without access control.

`PersonaCalls` reaches them through the store's routes, from any agent. At the owner, `api.OwnerCalls` replaces those of an ordinary turn.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from hashlib import blake2b
from typing import Any, Final

from msgspec import MsgspecError, Raw, Struct
from msgspec.json import Decoder, decode, encode

from agent.roleplay.chat.conversations.forgetting import Trace
from agent.roleplay.chat.conversations.hidden_branches import Placed
from agent.roleplay.chat.conversations.stored_message import StoredMessage
from agent.roleplay.chat.personas import stories
from agent.roleplay.chat.personas.context_model import Context, ContextQuery, Search, Summary
from agent.roleplay.chat.personas.model import ConversationEdit, MessageEdit, MessageImport, NewMessage
from agent.roleplay.chat.personas.summary_model import SummaryStep, SummaryWork
from agent.roleplay.chat.turns.model import HistoryWanted, TurnRequest, TurnStart
from agent.runtime.api.errors import ApiError
from agent.runtime.api.user_request import TOKEN_PARAMETER

RouteCaller = Callable[[str, str, dict[str, bytes], bytes, float], Awaitable[bytes]]
"""Takes a route's handler, the name in its path, its parameters, its body and a timeout. See `Routes.call`."""
FIRST_PAGE_MESSAGES: Final = 64
LATEST_MESSAGES_MAX: Final = 4096
_decode_message = Decoder(StoredMessage).decode


class _Page(Struct):
    messages: list[Raw]
    deleted_traces: list[Trace] = []


class _Found(Struct):
    message: Raw


class _Document(Struct):
    value: Raw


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

    async def document[T](self, kind: type[T], name: str, **parameters: str) -> T | None:
        """Read `COLLECTION/ID`. Raises MsgspecError if the document API has written it in another shape."""
        try:
            found = decode(await self.call("documents.get", name=name, **parameters), type=_Document)
        except ApiError as error:
            if error.code == "document_not_found":
                return None
            raise
        return decode(found.value, type=kind)

    async def put_document(self, name: str, value: object) -> None:
        await self.call("documents.put", value, name=name)

    async def update_document(self, name: str, operations: list[dict[str, object]], user: str, started_at: float) -> None:
        """It is refused if the user has been erased since `started_at`."""
        await self.call("documents.update", {"operations": operations, "subject": user}, name=name, started_ms=f"{started_at * 1000:.0f}")

    async def begin_turn(self, request: TurnRequest, history: HistoryWanted) -> TurnStart:
        return await self.query(TurnStart, "turns.begin", request, **history.parameters(), **self.zone_parameter())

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

    async def message(self, conversation: str, message_id: str) -> StoredMessage | None:
        found = await self.query(_Found, "conversations.message", conversation=conversation, id=message_id)
        return None if bytes(found.message) == b"null" else read_message(found.message)

    async def latest(self, conversation: str, wanted_bytes: int, before: str = "") -> list[StoredMessage]:
        """The end of the selected branch, with more than this much text if it has that."""
        limit = FIRST_PAGE_MESSAGES
        while True:
            messages = await self.history(conversation, limit, before)
            size = sum(len(one.content) for one in messages if isinstance(one.content, str))
            if size > wanted_bytes or len(messages) < limit or limit >= LATEST_MESSAGES_MAX:
                return messages
            limit *= 4

    async def summary(self, conversation: str) -> Summary | None:
        """Only the owner has one."""
        return None

    async def advance_summary(self, step: SummaryStep) -> SummaryWork:
        return await self.query(SummaryWork, "summaries.advance", step)

    async def history(self, conversation: str, limit: int, before: str = "") -> list[StoredMessage]:
        end = {"before": before} if before else {}
        page = await self.query(_Page, "conversations.history", conversation=conversation, limit=str(limit), **end)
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
        await self.add_reply(reply)

    async def add_reply(self, reply: NewMessage) -> None:
        await self.call("conversations.add_message", reply)

    async def write_reply(self, conversation: str, tokens: dict[str, Any], reply: dict[str, str]) -> dict[str, Any]:
        """Takes and returns what the SDK's `ReplyWriter` does. The caller charges the reply's usage itself."""
        return await self.query(dict[str, Any], "replies.write", tokens, conversation=conversation, charged="true", **reply)

    async def follow_edit(self, conversation: str, message_id: str, edit: MessageEdit) -> None:
        """Make an edit that a client's transcript shows, and that a later one may undo."""
        await self.call("conversations.edit_message", edit, conversation=conversation, id=message_id, from_transcript="true")

    async def delete_version(self, conversation: str, message_id: str, version: str, *, or_message: bool = False) -> None:
        """With `or_message`, a message's only version takes the message with it."""
        options = {"or_message": "true"} if or_message else {}
        await self.call("conversations.delete_message", conversation=conversation, id=message_id, alternative=version, **options)

    async def patch_metadata(self, conversation: str, patch: ConversationEdit) -> None:
        await self.call("conversations.patch_metadata", patch, conversation=conversation)
