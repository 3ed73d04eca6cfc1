"""Runs turns on conversations that are held in memory, with the real edits. It is some twenty times quicker than an agent."""

import asyncio
import time
from collections import defaultdict
from functools import partial
from typing import NamedTuple

from msgspec.json import decode, encode

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.roleplay.chat.completions.model_output import ModelOutput
from agent.roleplay.chat.conversations import branches, forgetting, importing, recalled_branches, redaction
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.conversations.stored_message import merge_versions
from agent.roleplay.chat.indexes.speech import passage_of
from agent.roleplay.chat.personas.context_model import Context, ContextQuery, SimilarChat
from agent.roleplay.chat.personas.model import ConversationEdit, ImportedMessage, MessageEdit, MessageImport, NewMessage
from agent.roleplay.chat.turns.begin import begin
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.roleplay.chat.turns.model import TurnRequest
from tests.harness.completions import event

PERSONA = "mira"


class Outcome(NamedTuple):
    stored: str
    """The header Pilotfish-Stored."""
    conversation: str
    recalled: str
    skipped: int = 0


class MemoryStore:
    """One user's chats. Recall returns every message of the selected branches."""

    def __init__(self, user="ann"):
        self.user = user
        self._documents = defaultdict(Document)
        self._sequence = 0

    def complete(self, *arguments, **options):
        return asyncio.run(self._complete(*arguments, **options))

    def complete_twice(self, *arguments):
        """At the same time."""

        async def both():
            return await asyncio.gather(self._complete(*arguments), self._complete(*arguments))

        return asyncio.run(both())

    def complete_unstreamed(self, messages, steps, chat):
        """As Open WebUI."""
        is_lone = sum(one["role"] != "system" for one in messages) == 1
        return self.complete(messages, steps, chat, keeps_history=True, may_be_task=is_lone)

    def add(self, chat, payloads):
        """Import messages, as a backend does."""
        authors = {"user": self.user, "assistant": PERSONA}
        for one in payloads:
            message = ImportedMessage(f"m{self._sequence}", authors[one["role"]], time.time(), one["content"])
            body = encode(MessageImport([message], self.user))
            parameters = {"conversation": f"{self.user}/{chat}".encode()}
            asyncio.run(self._route("conversations.import_messages", PERSONA, parameters, body, 60.0))

    def forget(self, name, place):
        """As the memory page does."""
        message = merge_versions(self._events(name)[place])
        for edit in forgetting.erasing_edits(message):
            self._edit(name, message.id, edit)

    def delete(self, name, place):
        """Delete a message, as a backend does."""
        message = merge_versions(self._events(name)[place])
        last_shown = [entries[0].key for entries in self._events(name)[-2:]]
        self._write(name, lambda editor: conversation.delete_for_good(editor, message.id, time.time(), "", last_shown))

    def redact(self, name, place, content):
        """Edit a message, as a backend does."""
        message = merge_versions(self._events(name)[place])
        edit = partial(conversation.edit, message_id=message.id, change=MessageEdit(content), now=time.time())
        self._write(name, lambda editor: redaction.edit_for_good(editor, edit, message.id, time.time()))

    def pop(self, name):
        """Remove the last message without a trace, as if it had never been stored."""
        message = merge_versions(self._events(name)[-1])
        self._write(name, lambda editor: conversation.delete(editor, message.id))

    def export(self):
        """Return the JSON of every message, with all its versions and on any branch."""
        events = [one for name in self._documents for one in self._events(name, all_branches=True)]
        return encode(list(map(conversation.render, events))).decode()

    async def _complete(self, messages, steps, chat="", store="unless_background", **options):
        request = TurnRequest(self.user, messages=messages, conversation=chat and f"{self.user}/{chat}", bytes=1, store=store, **options)
        start = await begin(PersonaCalls(self._route, PERSONA, b"", 60.0), request)
        if start.reply is not None:
            output = ModelOutput()
            for step in steps:
                output.read_events(event(choices=[{"delta": {"content": step} if isinstance(step, str) else step}]))
            self._edit(start.conversation, start.reply.id, MessageEdit(start.reply.prefill + "".join(output.new_text)))
        recalled = "\n".join(passage.content for passage in start.context.passages)
        stored = f"false; reason={start.unstored_reason}" if start.unstored_reason else "true"
        return Outcome(stored, start.conversation, recalled, start.skipped)

    def histories(self, text=lambda message: message.content):
        """The authors and texts of each chat's selected branch."""
        chats = {name: list(map(merge_versions, self._events(name))) for name in self._documents}
        return {name: [(one.author, text(one)) for one in messages] for name, messages in chats.items() if messages}

    def _events(self, name, *, all_branches=False):
        document = self._documents[name]
        events = [[entry] for entry in document.latest_events(MESSAGES, 10_000)]
        return events if all_branches else [one for one in events if branches.is_on(branches.selected_path(document), one)]

    def _passages(self, name):
        shown = self._events(name)
        for one in self._events(name, all_branches=True):
            if one in shown or recalled_branches.includes(self._documents[name], one):
                yield passage_of(name, one, on_other_branch=one not in shown)

    def _write(self, name, edit):
        document = self._documents[name]
        self._sequence += 1
        with Editor(document, "0" * 12, self._sequence, self._sequence * 1000) as editor:
            edit(editor)
        document.apply(list(editor.adds.values()), list(editor.removes))

    def _edit(self, name, message_id, change):
        self._write(name, lambda editor: conversation.edit(editor, message_id, change, time.time()))

    async def _route(self, handler, persona, parameters, body, timeout_s):
        name = parameters.get("conversation", b"").decode()
        if handler == "context.gather":
            return encode(self._context(decode(body, type=ContextQuery)))
        if handler == "conversations.history":
            events = self._events(name, all_branches="all_branches" in parameters)[-int(parameters["limit"]) :]
            traces = [] if events else conversation.kept_traces(self._documents[name])
            return encode({"messages": list(map(conversation.render, events)), "deleted_traces": traces})
        if handler == "conversations.edit_message":
            self._edit(name, parameters["id"].decode(), decode(body, type=MessageEdit))
        elif handler == "conversations.delete_message":
            ids = parameters["id"].decode(), parameters["alternative"].decode()
            self._write(name, lambda editor: conversation.delete_alternative(editor, *ids, time.time()))
        elif handler == "conversations.patch_metadata":
            self._write(name, lambda editor: conversation.patch_metadata(editor, decode(body, type=ConversationEdit)))
        elif handler == "conversations.import_messages":
            self._write(name, lambda editor: importing.append_batch(editor, PERSONA, decode(body, type=MessageImport), 0))
        elif handler == "conversations.add_message":
            new = decode(body, type=NewMessage)
            self._write(new.conversation, lambda editor: conversation.add(editor, PERSONA, new.id, new, 0, time.time()))
        else:
            raise AssertionError(f"unexpected call of {handler}")
        return b"{}"

    def _context(self, query):
        wanted = set(query.fingerprints[-100:])
        ranks = {}
        depths = {}
        written = {}
        for name in self._documents:
            log = self._events(name, all_branches=True)
            prints = [forgetting.fingerprint_of(merge_versions(one)) for one in log]
            places = {one: place for place, one in enumerate(prints) if one in wanted}
            if log:
                written[name] = max(entries[0].id[1] for entries in log)
            if places and query.conversation in ("", name):
                ranks[name] = len(places), max(places.values()) - len(log), written[name]
                depths[name] = len(log) - min(places.values())
        names = sorted(ranks, key=ranks.get, reverse=True)[:3] + sorted(written, key=written.get, reverse=True)[:3]
        passages = [one for name in written for one in self._passages(name)]
        chats = [SimilarChat(name, depths.get(name, 0)) for name in dict.fromkeys(names)]
        return Context(passages=[one for one in passages if one is not None], chats=chats)
