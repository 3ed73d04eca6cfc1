"""Every operation of every interface that reads, writes, exports or erases users' data, and the others with the reason.

In a row, `USER` stands for the user, and `PERSONA` for the persona. Each table runs in its order, so deletions come last.
"""

from enum import Enum, auto
from typing import Any, NamedTuple


class Unnamed(Enum):
    """What an operation does if the application has no user to pass."""

    REFUSED = auto()
    LORE = auto()
    """It covers only what the persona shares with everyone."""
    ADDRESSED = auto()
    """It takes the name of a chat or document instead. A backend may name any, and a user token only its user's."""
    LISTING = auto()
    """A backend's listing of a whole collection. A user token gets only its user's part."""


class Row(NamedTuple):
    unnamed: Unnamed
    arguments: tuple[Any, ...] = ()
    options: dict[str, Any] = {}  # noqa: RUF012 - never changed


def rows_that_are(unnamed):
    return lambda *arguments, **options: Row(unnamed, arguments, options)


refused, lore, addressed, listing = map(rows_that_are, Unnamed)
TEXT = "written by a visitor"
CHAT = "USER/inn"
IN_CHAT = {"conversation": CHAT}
MESSAGE = {"conversation": CHAT, "id": "USER/m"}
REPLY = {"conversation": CHAT, "id": "USER/reply"}
IMPORTED = [{"id": "imported", "author": "USER", "content": TEXT, "time": 1e9}]
OWN = {"user": "USER"}
TOKENS = {"input_tokens": 5, "output_tokens": 1}

# -- HTTP: the argument is the body, and the options are the query

HTTP = {
    "POST personas/PERSONA/memories": refused({"content": TEXT, **OWN}),
    "POST personas/PERSONA/recall": lore(OWN),
    "POST personas/PERSONA/context": refused({"query": "secret", **OWN}),
    "POST personas/PERSONA/turns": refused({"question": f"A secret {TEXT}", **OWN}),
    "POST personas/PERSONA/summary": addressed({**IN_CHAT, "before": "USER/m", "bytes": 1000}),
    "GET personas/PERSONA/relationships": refused(**OWN),
    "POST personas/PERSONA/relationships": refused({"changes": {"trust": 0.1}, **OWN}),
    "GET personas/PERSONA/messages": addressed(**IN_CHAT),
    "POST personas/PERSONA/messages": addressed({**REPLY, "author": "USER", "streaming": True}),
    "POST personas/PERSONA/stream": addressed({"offset": 0, "text": TEXT}, **REPLY),
    "POST reply-tokens": addressed({"replies": []}),
    "POST personas/PERSONA/stop": addressed(**REPLY),
    "GET personas/PERSONA/stream": addressed(**REPLY),
    "POST personas/PERSONA/continue": addressed(**REPLY),
    "GET personas/PERSONA/message": addressed(**MESSAGE),
    "GET personas/PERSONA/changes": addressed(**IN_CHAT),
    "POST personas/PERSONA/import": addressed({"messages": IMPORTED, **OWN}, **IN_CHAT),
    "GET personas/PERSONA/conversations": refused(**OWN),
    "PUT personas/PERSONA/conversations": addressed({"metadata": {"title": TEXT}}, **IN_CHAT),
    "PATCH personas/PERSONA/conversations": addressed({"metadata": {"title": TEXT}}, **IN_CHAT),
    "GET personas/PERSONA/character": lore(**OWN),
    "GET conversations": refused(**OWN),
    "GET users/USER/conversations": refused(),
    "POST users/USER/usage": refused({"usage": TOKENS}),
    "GET users/USER/usage": refused(),
    "POST personas/PERSONA/moderate": refused({"values": [TEXT], **OWN}),
    "POST personas/PERSONA/refusal": refused({"reply": "USER/reply", "status": 400, "error": "flagged", **IN_CHAT, **OWN}),
    "GET users/USER/messages": refused(query="secret"),
    "POST chat/completions": refused({"model": "PERSONA", "messages": [{"role": "user", "content": f"My secret is {TEXT}"}], **OWN}),
    "POST responses": refused({"model": "PERSONA", "input": f"My secret is {TEXT}", **OWN}),
    "POST messages": refused({"model": "PERSONA", "messages": [{"role": "user", "content": f"My secret is {TEXT}"}], **OWN}),
    "GET memory/PERSONA/overview": refused(**OWN),
    "POST memory/PERSONA/recall": refused({"question": "secret"}, **OWN),
    "POST memory/PERSONA/messages": refused(IN_CHAT, **OWN),
    "POST memory/PERSONA/repetitions": refused({"text": "secret"}, **OWN),
    "POST memory/PERSONA/pin": refused({"content": TEXT}, **OWN),
    "GET documents/notes": listing(prefix="USER/"),
    "GET documents/notes/USER": addressed(),
    "POST queries/notes": listing({"where": {"owner": "USER"}}),
    "POST user-tokens": refused({"export": True, **OWN}),
    "GET subjects/USER": refused(),
    "POST documents/notes/USER": addressed({"operations": [{"op": "set", "path": ["more"], "value": TEXT}]}),
    "PATCH documents/notes/USER": addressed({"more": TEXT}),
    "PUT documents/notes/USER": addressed({"text": TEXT}),
    "DELETE documents/notes/USER": addressed(),
    "PUT personas/PERSONA-own/character": lore({"prompt": "Be kind"}, **OWN),
    "DELETE personas/PERSONA-own/character": lore(**OWN),
    "PATCH personas/PERSONA/messages": addressed({"content": TEXT}, **MESSAGE),
    "POST personas/PERSONA/pop": addressed(**IN_CHAT, id="imported"),
    "DELETE personas/PERSONA/messages": addressed(**MESSAGE),
    "POST memory/PERSONA/forget": refused({"fact": "USER/fact"}, **OWN),
    "DELETE personas/PERSONA/conversations": addressed(**IN_CHAT),
    "DELETE personas/PERSONA/memories": addressed(id="USER/fact"),
    "POST personas/PERSONA/forget": refused(OWN),
    "DELETE api-keys/USER": refused(),
    "DELETE subjects/USER": refused(),
    "GET subjects/USER/erasure": refused(),
    "POST subjects/USER/return": refused(),
}
HTTP_OTHERS = {
    "the application's own state": "kv cas txn watch events sessions leases locks elections counters barriers objects hot",
    "shared by all who join them": "scenes rooms room-tokens room-content room-versions room-participants personas/{}/emotions models",
    "about the agent": "openapi.json status repairs replicas webhooks cells users/{}/cell users/{}/move users/{}/names",
    "refused as unsupported": "completions",
    "only carries other requests": "live",
}
"""Beginnings of paths."""

# -- both SDKs, by the Python names

SDK = {
    "persona.remember": refused(TEXT, **OWN),
    "persona.recall": lore(**OWN),
    "persona.context": refused("USER", "secret"),
    "persona.turn": refused("USER", f"A secret {TEXT}"),
    "persona.relationships": refused(**OWN),
    "persona.relate": refused("USER", {"trust": 0.1}),
    "persona.history": addressed(CHAT),
    "persona.message": addressed(CHAT, "USER/m"),
    "persona.changes": addressed(CHAT),
    "persona.watch": addressed(CHAT),
    "persona.watch_history": addressed(CHAT),
    "persona.follow_message": addressed(CHAT, "USER/m"),
    "persona.add_message": addressed(CHAT, "USER", TEXT, id="USER/reply"),
    "persona.stop_message": addressed(CHAT, "USER/reply"),
    "persona.continue_message": addressed(CHAT, "USER/reply"),
    "persona.stream_message": addressed(CHAT, "USER"),
    "persona.add_alternative": addressed(CHAT, "USER/m", "USER", TEXT),
    "persona.import_messages": addressed(CHAT, IMPORTED, **OWN),
    "persona.conversations": refused(**OWN),
    "persona.set_conversation_metadata": addressed(CHAT, {"title": TEXT}),
    "persona.patch_conversation_metadata": addressed(CHAT, {"title": TEXT}),
    "persona.character": lore(**OWN),
    "own_persona.set_character": lore(prompt="Be kind", **OWN),
    "own_persona.delete_character": lore(**OWN),
    "sidecar.conversations": refused("USER"),
    "sidecar.recent_conversations": refused("USER"),
    "sidecar.search_messages": refused("USER", "secret"),
    "sidecar.user_token": refused("USER", export=True),
    "documents.scan": listing("notes", prefix="USER/"),
    "documents.watch": listing("notes", prefix="USER/"),
    "documents.query": listing("notes", where={"owner": "USER"}),
    "documents.export": refused("USER"),
    "documents.export_persona": refused("USER-own"),
    "document.get": addressed(),
    "document.watch": addressed(),
    "document.update": addressed("UPDATE"),
    "document.patch": addressed({"more": TEXT}),
    "document.put": addressed({"text": TEXT}),
    "document.delete": addressed(),
    "persona.edit_message": addressed(CHAT, "USER/m", content=TEXT),
    "persona.delete_alternative": addressed(CHAT, "USER/m", "USER/m"),
    "persona.pop_message": addressed(CHAT),
    "persona.delete_message": addressed(CHAT, "USER/m"),
    "persona.delete_conversation": addressed(CHAT),
    "persona.forget": addressed("USER/fact"),
    "persona.forget_all": refused(**OWN),
    "sidecar.add_usage": refused("USER", TOKENS),
    "sidecar.usage": refused("USER"),
    "persona.check_plan": refused("USER", "1000/day"),
    "persona.moderate": refused("USER", [TEXT]),
    "sidecar.revoke_api_keys": refused("USER"),
    "documents.erase_persona": refused("USER-own"),
    "documents.persona_erasure": refused("USER-own"),
    "documents.erase": refused("USER"),
    "documents.erasure": refused("USER"),
    "documents.readmit": refused("USER"),
}
SDK_OTHERS = {
    "the application's own state": "sidecar.barrier sidecar.counter sidecar.election sidecar.lock",
    "shared by all who join them": "sidecar.scene persona.emotions persona.feel",
    "about the agent": "sidecar.agent_status sidecar.status sidecar.is_ready sidecar.close sidecar.place_user documents.status "
    "documents.bootstrap documents.repair documents.resend documents.resend_remaining documents.retire",
    "only leads to other operations": "sidecar.persona documents.document documents.new_session documents.resume documents.request "
    "documents.offer_tokens persona.since",
}

# -- adapters, the manager and the CLI

ADAPTERS = {
    "store.put": refused(("facts", "USER"), "new", {"text": TEXT}),
    "store.get": refused(("facts", "USER"), "key"),
    "store.search": refused(("facts", "USER")),
    "store.list_namespaces": addressed(prefix=("facts", "USER")),
    "store.delete": refused(("facts", "USER"), "key"),
    "session.get_items": addressed(),
    "session.add_items": refused([{"role": "user", "content": TEXT}]),
    "session.pop_item": addressed(),
    "session.clear_session": addressed(),
}
ADAPTERS_OTHERS = {"carries the store's operations above": "store.batch store.abatch", "calls `context`": "session.add_context"}

MANAGER = {
    "memories.propose_ai_memory_update": lore("PERSONA", "USER/new", TEXT, user_id="USER"),
    "memories.get_ai_memories": lore("PERSONA", user_id="USER"),
    "cache.get": lore("ann/profile", user_id="USER"),
    "cache.put": addressed("USER/profile", TEXT, user_id="USER"),
    "cache.delete": addressed("USER/profile"),
    "cache.purge_user": addressed("USER"),
}
MANAGER_OTHERS = {"shared by all users": "memories.propose_emotional_state_update memories.get_emotional_state"}

CLI = {
    "documents get": addressed("notes", "USER"),
    "documents query": listing("notes", '{"owner": "USER"}'),
    "documents export": refused("USER"),
    "documents import-chats": refused("CHAT_FILE", "--persona", "PERSONA", "--user", "USER"),
    "characters set": refused("PERSONA-own", "--prompt", "Be kind", "--user", "USER"),
    "usage": refused("USER"),
    "characters get": refused("PERSONA-own", "--user", "USER"),
    "characters delete": refused("PERSONA-own", "--user", "USER"),
    "documents set": addressed("notes", "USER", "more", TEXT),
    "documents update": addressed("notes", "USER", '[{"op": "set", "path": ["more"], "value": 1}]'),
    "documents delete": addressed("notes", "USER"),
    "documents erase": refused("USER"),
    "documents erasure": refused("USER"),
    "documents readmit": refused("USER"),
}
CLI_OTHERS = {
    "an operator's view of a whole collection or store": "documents.list documents.watch documents.backup documents.restore",
    "about the agent": "documents.bootstrap documents.status documents.resend documents.repair documents.retire",
}
