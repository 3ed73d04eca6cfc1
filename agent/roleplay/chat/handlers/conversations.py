"""The HTTP API for a persona's conversations."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import UNSET, Raw
from msgspec.json import Decoder
from msgspec.structs import replace

from agent.documents.crdt.editor import EditError, Editor
from agent.documents.crdt.entries import Entry, EntryId
from agent.documents.crdt.partial import Selection
from agent.documents.interface.jobs import Need, Phase, Replica
from agent.documents.interface.routes import ReadResult, Response, envelope, wait_time
from agent.documents.interface.scans import Scanner
from agent.documents.interface.service import Changed, DocumentService, NotOwnerError, State, Versioned
from agent.documents.interface.subjects import Fence, Start, erased_since
from agent.documents.keys import DocumentKey, check_name, persona_subject
from agent.documents.text_index import log_index
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations import forgetting, history, importing, recency, redaction, repeated_imports
from agent.roleplay.chat.conversations.changes import ConversationChanges, Delta, parse_cursor
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.conversations.listing import PAGE_MAX, ConversationListing, ConversationQuery
from agent.roleplay.chat.conversations.pruning import Pruner
from agent.roleplay.chat.handlers.writes import ConversationWrite, Guard, MessageAddition, own_writer
from agent.roleplay.chat.indexes.persona_index import PersonaIndex
from agent.roleplay.chat.personas import ids, model
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.model import COLLECTION
from agent.roleplay.chat.personas.request_names import check_owner, new_id, optional_user, persona_name, required_id
from agent.roleplay.chat.personas.routing import user_in
from agent.roleplay.chat.replies.live import Replies, ReplyKey
from agent.roleplay.chat.search.searches import Searches
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError, bad
from agent.runtime.task_set import TaskSet

_NEW_MESSAGE: Final = Decoder(model.NewMessage)
_MESSAGE_EDIT: Final = Decoder(model.MessageEdit)
_CONVERSATION_EDIT: Final = Decoder(model.ConversationEdit)
_IMPORT: Final = Decoder(model.MessageImport)
_LAST_SEQUENCE: Final = 2**62
INDEXING_SHARE: Final = 0.2
"""Of an import's timeout."""
INLINE_PAGE_MAX: Final = 256
"""A longer page is rendered on the storage thread, even if its chat is in memory."""


class FollowUps:
    """Starts the work that a change to a conversation has left for later, because it takes many jobs of the storage thread.

    Runs the work that `PersonaIndex` has queued during a commit.
    """

    def __init__(self, service: DocumentService, pruner: Pruner) -> None:
        self._service = service
        self._pruner = pruner
        self._tasks = TaskSet()
        self._ranking: set[DocumentKey] = set()
        self._checking: set[DocumentKey] = set()
        self._unchecked: set[DocumentKey] = set()

    def on_commit(self, changed: Changed | None, before: State) -> None:
        index = self._service.index_of(COLLECTION)
        if not isinstance(index, PersonaIndex):
            return
        while index.awaiting_rank:
            key = index.awaiting_rank.popleft()
            if key not in self._ranking:
                self._ranking.add(key)
                self._tasks.start(self._rank(key))
        while index.awaiting_check:
            key = index.awaiting_check.popleft()
            self._unchecked.add(key)
            if key not in self._checking:
                self._checking.add(key)
                self._tasks.start(self._check_index(key))
        while index.deleted_elsewhere:
            self._tasks.start(self._pruner.prune_concurrent(*index.deleted_elsewhere.popleft()))

    async def _check_index(self, key: DocumentKey) -> None:
        """If it fails, the next search does the same."""
        while key in self._unchecked:
            self._unchecked.remove(key)
            after: EntryId | None = ("", 0, 0)
            with suppress(ApiError, NotOwnerError):
                while after is not None:
                    check = partial(log_index.check_next, key=key, after=after)
                    after = await self._service.on_replica(key.partition, check, Phase.WRITE)
        self._checking.remove(key)

    async def _rank(self, key: DocumentKey) -> None:
        """If it fails, the conversation keeps the rank of its last change."""
        with suppress(ApiError, NotOwnerError):
            try:
                await self._service.on_replica(key.partition, partial(recency.rank, key=key), Phase.WRITE, Need(key, Selection()))
            finally:
                self._ranking.discard(key)


def conversation_key(requests: ChatRequests, call: Call, name: str = "") -> DocumentKey:
    """Where the request's conversation is stored. `name` replaces the query parameter."""
    name = check_name("conversation", name or call.plan.text("conversation"))
    public_key = requests.service.key(model.COLLECTION, ids.conversation_id(persona_name(call), name))
    return ids.spread(public_key.id, name)


def _place(replica: Replica, key: DocumentKey, parameter: str, name: str) -> Entry:
    """The place in the log of the message with this ID or position."""
    if found := replica.inspect(key, lambda document: document.find_event(MESSAGES, name)):
        return min(found, key=Entry.order)
    place = conversation.at_position(name)
    if place is None:
        raise EditError("conflict", f"{parameter}: message {name} is not in this conversation; its position still works after a deletion")
    origin, _, _ = place.id
    if origin not in replica.clock(key.collection).seen:  # a move has given the message another origin, but has kept its stamp
        return history.just_before(place.stamp if parameter == "before" else min(place.stamp + 1, history.END.stamp))
    if parameter == "before":
        return place
    return replace(place, id=(origin, _LAST_SEQUENCE, 0))  # sorts after the message


def _require_last(key: DocumentKey, message_id: str, replica: Replica) -> None:
    last = history.before(replica, key, history.END, 1)
    if [entries[0].key for entries in last] != [message_id]:
        raise EditError("conflict", f"message {message_id} is not the last one")


class ConversationApi:
    """Handles the routes that read and change conversations."""

    def __init__(self, requests: ChatRequests, scanner: Scanner, replies: Replies, searches: Searches | None = None) -> None:
        self._chats = None if searches is None else searches.chats
        self._search = None if searches is None else searches.messages
        self._requests = requests
        self._service = requests.service
        self._replies = replies
        self._keep = requests.config.messages_max
        self._changes = ConversationChanges(requests.service, scanner)
        self._pruner = Pruner(requests.service)
        requests.service.change_listeners.append(FollowUps(requests.service, self._pruner).on_commit)
        self._listing = ConversationListing(requests, scanner)

    def _key(self, call: Call, name: str = "") -> DocumentKey:
        return conversation_key(self._requests, call, name)

    async def history(self, call: Call) -> Response:
        key = self._key(call)
        plan = call.plan
        limit = plan.number("limit", 100)
        before = plan.text("before")
        after = plan.text("after")
        is_forwards = bool(after) or plan.flag("oldest")
        all_branches = plan.flag("all_branches")
        if before and is_forwards:
            raise bad("before", before, "neither `after` nor `oldest` with it")
        newest = 0 if before or is_forwards else limit
        selection = Selection().add(MESSAGES, keys=[before, after], newest=newest)
        traces: list[forgetting.Trace] = []

        def read(replica: Replica) -> Versioned[list[Raw]]:
            if is_forwards:
                start = _place(replica, key, "after", after) if after else history.START
                page = history.after(replica, key, start, limit, all_branches=all_branches)
            else:
                end = _place(replica, key, "before", before) if before else None
                page = history.before(replica, key, end, limit, all_branches=all_branches)
            if not page:
                traces[:] = replica.inspect(key, conversation.kept_traces)
            return Versioned(list(map(conversation.render, page)), replica.version(key))

        async def read_page() -> Versioned[list[Raw]]:
            latest, version, _ = self._latest(key, 0 if all_branches else newest)
            if latest is not None:
                return Versioned([conversation.render([entry]) for entry in latest], version)
            return await self._service.on_replica(key.partition, read, need=Need(key, selection))

        required = self._requests.requirement(call, key)
        served = await self._requests.consistency.read(key, required, read_page)
        response = {"messages": served.value, **envelope(served, required)}
        return {**response, forgetting.DELETED: traces} if traces else response

    async def latest_in_memory(self, call: Call, name: str, limit: int) -> list[Entry] | None:
        """Return the end of the history at the request's consistency level, if that needs no read."""

        async def read() -> Versioned[list[Entry] | None]:
            return self._latest(key, limit)

        key = self._key(call, name)
        if self._chats is None or self._chats.get(key) is None:
            return None
        return (await self._requests.consistency.read(key, self._requests.requirement(call, key), read)).value

    def _latest(self, key: DocumentKey, limit: int) -> Versioned[list[Entry] | None]:
        if 0 < limit <= INLINE_PAGE_MAX and self._chats is not None and (chat := self._chats.get(key)):
            return Versioned(chat.latest(limit), chat.version)
        return Versioned(None, {})

    async def message(self, call: Call) -> Response:
        key = self._key(call)
        message_id = required_id(call, "a message's ID")
        selection = Selection().add(MESSAGES, keys=[message_id])
        read = partial(self._service.inspect, key, lambda document: document.find_event(MESSAGES, message_id), selection)
        required = self._requests.requirement(call, key)
        served = await self._requests.consistency.read(key, required, read)
        message = conversation.render(served.value) if served.value else None
        return {"message": message, **envelope(served, required)}

    async def changes(self, call: Call) -> Response:
        key = self._key(call)
        requests = self._requests
        after = parse_cursor(call.plan.text("after"))
        limit = call.plan.number("limit", 100, 1000)

        def at_level(read: Callable[[], Awaitable[Versioned[Delta]]]) -> Awaitable[ReadResult[Delta]]:
            return requests.consistency.read(key, requests.requirement(call, key), read)

        served = await self._changes.poll(key, after, limit, wait_time(call), at_level)
        return {**served.value.response(), **envelope(served, requests.requirement(call, key))}

    async def commit(self, call: Call, write: ConversationWrite, guard: Guard | None = None) -> Response:
        """Commit the write and start its pruning. A deletion waits for that."""
        key = write.key
        written = await self._requests.commit(call, key, write.write().guarded_by(guard))
        if not write.needs_pruning:
            return written
        pruning = self._pruner.start(key)
        if call.plan.method != "DELETE":
            return written
        await asyncio.wait([pruning], timeout=call.plan.timeout_s / 2)  # a very long branch goes on in the background
        return {**written, "session": await self._current_session(call, key)}

    async def commit_unless_late(
        self,
        call: Call,
        write: ConversationWrite,
        users: Collection[str],
        writers: Collection[str] = (),
        *,
        applies: Callable[[Replica], bool] = lambda replica: True,
    ) -> Response:
        """Commit a write about these users. `writers` are those whose own messages it stores.

        The write's own guards run first, and may change both collections. It is checked only if `applies` then holds.
        """
        key = write.key
        fence = Fence.of(self._requests, call.plan, writers)
        owners = user_in(ids.conversation_name(key)), persona_subject(persona_name(call))

        def check(replica: Replica) -> None:
            if applies(replica):
                fence.start.check_document(key, replica, "conversation_deleted")
                fence.check({*users, *writers, *owners}, replica)

        return await fence.run(partial(self.commit, call, write, check), self._requests.deadline(call))

    async def _current_session(self, call: Call, key: DocumentKey) -> str:
        """A session token that covers the conversation as it is now."""
        read = partial(self._service.inspect, key, conversation.message_count, Selection())
        served = await self._requests.consistency.read(key, self._requests.requirement(call, key), read)
        return served.session

    async def add_message(self, call: Call) -> Response:
        new = call.read_body(_NEW_MESSAGE)
        key = self._key(call, new.conversation)
        persona = persona_name(call)
        check_owner(new.conversation, new.user or new.author)
        addition = MessageAddition(key, persona, new.id or new_id(call), new, self._keep)
        guards = partial(addition.refuse_if_deleted, Start.of(call.plan)), addition.find_path
        message = ConversationWrite(key, addition.edit, addition.subject, addition.selection, guards)
        writer = "" if new.streaming else own_writer(new, persona, new.user)
        commit = partial(self.commit_unless_late, call, message, [new.user or ""], [writer])
        has_cause = new.reply_to is not None or new.alternative_to is not None
        written = await (self._write_after_cause(call, key, commit) if has_cause else commit())
        if new.streaming:
            await self._replies.expect_tokens(addition.reply_key)
        return {**addition.response, **written}

    async def import_messages(self, call: Call) -> Response:
        batch = call.read_body(_IMPORT)
        key = self._key(call)
        persona = persona_name(call)
        for message in batch.messages:
            subject = check_name("user", message.user or batch.user or message.author)
            check_owner(call.plan.text("conversation"), subject)
        imported = 0
        wanted = batch
        users: set[str] = set()
        writers: set[str] = set()

        def leave_out_deleted(replica: Replica) -> None:
            """An erased user's old messages must not pass for their return."""
            nonlocal wanted
            is_restore = call.plan.flag("restore")
            wanted = batch if is_restore else repeated_imports.without_deleted(replica, key, batch)
            for message in wanted.messages:
                user = message.user or batch.user
                writer = own_writer(message, persona, user)
                users.add(user or writer)
                if writer and not erased_since(replica, writer, message.time):
                    writers.add(writer)
            if is_restore:  # the caller has asked for their data, which may start with a greeting
                writers.update(users)

        def edit(editor: Editor) -> None:
            nonlocal imported
            imported = importing.append_batch(editor, persona, wanted, self._keep)

        keys = [name for message in batch.messages for name in (message.id, message.reply_to, message.alternative_to)]
        selection = Selection().add(MESSAGES, keys=keys, newest=1)
        write = ConversationWrite(key, edit, batch.user or "", selection, [leave_out_deleted])
        written = await self.commit_unless_late(call, write, users, writers, applies=lambda _: bool(wanted.messages or wanted.metadata))
        if imported:
            await self._index(key, call.plan.timeout_s * INDEXING_SHARE)
        return {"imported": imported, **written}

    async def _index(self, key: DocumentKey, patience_s: float) -> None:
        """An import waits for its search index, or the user's next turn would have to. A failure leaves it to that turn."""
        if self._search is not None:
            with suppress(ApiError, NotOwnerError, TimeoutError):
                await asyncio.wait_for(self._search.segments([key], [], []), patience_s)

    async def _write_after_cause(self, call: Call, key: DocumentKey, write: Callable[[], Awaitable[Response]]) -> Response:
        """A reply or an alternative waits up to half the timeout for its cause to arrive from another replica."""
        deadline = self._requests.loop.time() + call.plan.timeout_s / 2
        while True:
            with self._service.watching(key) as changed:
                try:
                    return await write()
                except ApiError as error:
                    if error.code != "unknown_cause":
                        raise
                    try:
                        await asyncio.wait_for(changed.wait(), deadline - self._requests.loop.time())
                    except TimeoutError:
                        raise error from None

    async def edit_message(self, call: Call) -> Response:
        change = call.read_body(_MESSAGE_EDIT)
        message_id = required_id(call, "a message's ID")
        now = time.time()
        edit = partial(conversation.edit, message_id=message_id, change=change, now=now)
        newest = 1 if change.branch else 0
        has_text = change.content is not UNSET or change.payload is not UNSET
        if has_text and not call.plan.flag("from_transcript"):
            edit = partial(redaction.edit_for_good, edit=edit, message_id=message_id, now=now, is_imported=_is_imported(call))
            newest = redaction.LATEST_MESSAGES
        selection = Selection().add(MESSAGES, keys=[message_id], newest=newest)
        return await self.commit(call, ConversationWrite(self._key(call), edit, "", selection))

    async def delete_message(self, call: Call) -> Response:
        message_id = required_id(call, "a message's ID")
        key = self._key(call)
        last_shown: list[str] = []

        def find_last_shown(replica: Replica) -> None:
            """Fill the list in the write's job, before the edit reads it."""
            last_shown[:] = [entries[0].key for entries in history.before(replica, key, None, 2)]

        if "alternative" in call.plan.parameters:
            alternative = check_name("alternative", call.plan.text("alternative"))
            delete: Callable[..., None] = conversation.delete_alternative
            if call.plan.flag("or_message"):
                streamed = await self._streamed_text(call, ReplyKey(key, message_id, alternative))
                delete = partial(conversation.delete_alternative_or_message, streamed=streamed, last_shown=last_shown)
            delete = partial(delete, alternative_id=alternative)
        else:
            streamed = await self._streamed_text(call, ReplyKey(key, message_id, ""))
            delete = partial(conversation.delete_for_good, streamed=streamed, last_shown=last_shown)
        edit = partial(delete, message_id=message_id, now=time.time(), is_imported=_is_imported(call))
        selection = Selection().add(MESSAGES, keys=[message_id], newest=2)
        return await self.commit(call, ConversationWrite(key, edit, "", selection, [find_last_shown]))

    async def _streamed_text(self, call: Call, key: ReplyKey) -> str:
        """Return all the text so far if the message is being streamed through this agent."""
        reply = self._replies.get(key)
        if reply is None or not reply.is_streaming:
            return ""
        await self._replies.catch_up(reply, call.plan.timeout_s / 2)
        return reply.output.text

    async def pop_message(self, call: Call) -> Response:
        key = self._key(call)
        message_id = required_id(call, "a message's ID")
        edit = partial(conversation.delete, message_id=message_id)
        selection = Selection().add(MESSAGES, keys=[message_id])
        return await self.commit(call, ConversationWrite(key, edit, "", selection, [partial(_require_last, key, message_id)]))

    async def describe(self, call: Call) -> Response:
        change = call.read_body(_CONVERSATION_EDIT)
        check_owner(call.plan.text("conversation"), change.user or "")
        user = change.user or ""
        write = ConversationWrite(self._key(call), partial(conversation.describe, edit=change), user, Selection())
        return await self.commit_unless_late(call, write, [user])

    async def patch_metadata(self, call: Call) -> Response:
        change = call.read_body(_CONVERSATION_EDIT)
        user = change.user or ""
        write = ConversationWrite(self._key(call), partial(conversation.patch_metadata, edit=change), user, Selection())
        return await self.commit_unless_late(call, write, [user], applies=lambda replica: replica.load(write.key).exists)  # or not found

    async def delete(self, call: Call) -> Response:
        return await self._requests.write(call, self._key(call), Editor.delete)

    async def list_of_persona(self, call: Call) -> Response:
        prefix, user = _optional_name(call, "prefix"), optional_user(call)
        if not (prefix or user or call.plan.flag("all_users")):
            raise ApiError(400, "bad_request", "expected `user` or `prefix`, or `all_users=true` for every user's conversations", NO)
        return await self._list(call, ids.conversation_id(persona_name(call), prefix), user)

    async def list_of_user(self, call: Call) -> Response:
        return await self._list(call, "", check_name("user", call.plan.text("user")))

    async def _list(self, call: Call, prefix: str, user: str) -> Response:
        after = _optional_name(call, "after")
        limit = max(call.plan.number("limit", 100, PAGE_MAX), 1)
        query = ConversationQuery(prefix, user, after, limit)
        required = self._requests.listing_requirement(call, self._service.check_collection(model.COLLECTION))
        read = partial(self._listing.page, query, required.deadline)
        served = await self._requests.consistency.read(DocumentKey(model.COLLECTION, ""), required, read)
        return {**served.value, **envelope(served, required)}


def _is_imported(call: Call) -> bool:
    return importing.is_from_export(call.plan.text("conversation"))


def _optional_name(call: Call, parameter: str) -> str:
    name = call.plan.text(parameter)
    return check_name(parameter, name) if name else ""
