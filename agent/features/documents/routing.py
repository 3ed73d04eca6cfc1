"""The part of the store's extensions that a client needs too: where documents are, and how they are watched."""

from types import MappingProxyType
from typing import Final

from agent.documents.api.extension import Extension
from agent.roleplay.chat.personas.layout import LAYOUTS
from agent.roleplay.chat.watchers import ConversationWatcher, PersonaWatcher


class ChatRouting(Extension):
    watchers = MappingProxyType({"documents.get": PersonaWatcher, "conversations.changes": ConversationWatcher})
    layouts = LAYOUTS


ROUTING: Final = (ChatRouting(),)
