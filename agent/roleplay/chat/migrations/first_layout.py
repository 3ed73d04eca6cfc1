"""Records how far each partition has left the first layout, and finds the conversations that are still in it."""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.json import decode

from agent.documents.interface.jobs import Replica
from agent.documents.interface.scans import id_scans
from agent.documents.keys import DocumentKey
from agent.documents.stored_names import FlagPrefix
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION


class MoveProgress(Struct, frozen=True):
    """How far a partition's documents of the first layout have moved. Each replica keeps it in a flag."""

    revision: int = 0
    is_complete: bool = False
    conversations_at: float = 0.0
    """When a conversation was last seen in its former place, by `Database.now`. The change log may hold its text for a while."""


def progress_flag(partition: int) -> str:
    return f"{FlagPrefix.PERSONAS_MOVED}{partition}"


def move_progress(flags: Mapping[str, str], partition: int) -> MoveProgress:
    return decode(flags.get(progress_flag(partition), "{}"), type=MoveProgress)


def is_vacated(key: DocumentKey) -> bool:
    """Whether the stored key is a conversation's former place, where its move looks like a deletion."""
    return not ids.is_spread(key.id) and bool(ids.conversation_name(key))


def unmoved_conversations(replica: Replica, user: str) -> list[str]:
    """The IDs of the user's conversations in their former places, while those may hold text. This visits every persona."""
    progress = move_progress(replica.store.flags, replica.partition)
    if progress.is_complete and replica.database.now() >= progress.conversations_at + 2 * replica.config.history:
        return []
    bounds = ids.range_below(ids.conversation_id("", user))
    return id_scans.below_each_segment(replica, replica.database.engine, COLLECTION, *bounds)
