"""Renames the documents of a moving scene, whose IDs name the consensus group that orders it: `NAME/@GROUP`.

A scene's documents stand alone, so the target's group can go on from them. Only the timer of the current turn stays behind.
"""

from typing import Final

from agent.documents.keys import DocumentKey
from agent.roleplay.scenes.documents import GLOBAL_GROUP
from agent.roleplay.scenes.records import COLLECTION
from agent.runtime.api.errors import NO, ApiError

_IN_TRANSIT: Final = "home"
"""Stands for the group of either cell's home region."""


def _renamed(key: DocumentKey, former: str, new: str) -> DocumentKey:
    scene, separator, rest = key.id.rpartition("/@")
    group, slash, event = rest.partition("/")
    if key.collection != COLLECTION or not separator or group == GLOBAL_GROUP:
        return key
    if group != former or not new:
        raise ApiError(409, "conflict", f"the scene {scene} can move only between the consensus groups of two cells' home regions", NO)
    return DocumentKey(COLLECTION, f"{scene}/@{new}{slash}{event}")


def outgoing(key: DocumentKey, own_group: str) -> DocumentKey:
    """Raises ApiError for a scene of the backup region's group."""
    return _renamed(key, own_group, _IN_TRANSIT)


def incoming(key: DocumentKey, own_group: str) -> DocumentKey:
    """Raises ApiError if this cell has no group."""
    return _renamed(key, _IN_TRANSIT, own_group)
