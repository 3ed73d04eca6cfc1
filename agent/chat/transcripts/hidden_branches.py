"""Finds the way back to a branch that is not selected, when a client returns to a chat that it has branched from."""

from typing import NamedTuple

from msgspec.json import encode
from msgspec.structs import replace

from agent.chat.conversations import branches
from agent.chat.conversations.conversation_model import at_position
from agent.chat.conversations.stored_message import Alternative, StoredMessage


class Placed(NamedTuple):
    message: StoredMessage
    position: str


class Selection(NamedTuple):
    message: str
    version: str


def path_to(log: list[Placed]) -> tuple[list[StoredMessage], list[Selection]]:
    """The history that ends with the last of these messages of all branches, and the selections that show it. Both are oldest first."""
    *earlier, target = log
    branch = target.message.branch or branches.TRUNK
    history = [target.message]
    selections = []
    for placed in reversed(earlier):
        message = placed.message
        own_branch = message.branch or branches.TRUNK
        if (version := _version_leading_to(placed, branch)) is not None:
            history.append(message.selecting(version))
            selections.append(Selection(message.id, version.id))
            branch = own_branch
        elif own_branch == branch:
            history.append(message)
    return history[::-1], selections[::-1]


def _version_leading_to(placed: Placed, branch: str) -> Alternative | None:
    if not branches.has_branches(placed.message) or (place := at_position(placed.position)) is None:
        return None
    entry = replace(place, value=encode({"branch": placed.message.branch or branches.TRUNK}))
    for version in placed.message.versions():
        if [fork.branch for fork in branches.continuation_of(entry, version)[:1]] == [branch]:
            return version
    return None


def still_in_use(left: list[Placed], shown: list[StoredMessage]) -> dict[str, int]:
    """The branches of the history that the client is leaving, each with the stamp of its last message, and 0 for the one it returns to.

    A client that cannot name its chats can only return to a transcript by keeping it as a chat of its own. So it has both, and both count.
    """
    stamps = {}
    for placed in left:
        if (place := at_position(placed.position)) is not None:
            stamps[placed.message.branch or branches.TRUNK] = place.stamp
    return stamps | {shown[-1].branch or branches.TRUNK: 0}
