"""The applications that store their data in documents. Every replica needs all of them, since it holds and erases their data."""

from typing import Final

from agent.chat.extension import ChatExtension
from agent.chat.graph_items import GraphItemExtension
from agent.rooms.storage.extension import RoomExtension

EXTENSIONS: Final = (ChatExtension(), RoomExtension(), GraphItemExtension())
