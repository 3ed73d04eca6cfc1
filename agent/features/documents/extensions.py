"""The applications that store their data in documents. Every replica needs all of them, since it holds and erases their data."""

from typing import Final

from agent.documents.personas.extension import ChatExtension
from agent.documents.yjs_export import RoomExtension

EXTENSIONS: Final = (ChatExtension(), RoomExtension())
