"""Finds the way back to a branch that is not selected, when a client returns to a chat that it has branched from."""

from typing import NamedTuple

from msgspec.json import encode
from msgspec.structs import replace

from agent.roleplay.chat.conversations import branches
from agent.roleplay.chat.conversations.conversation_model import at_position
from agent.roleplay.chat.conversations.recalled_branches import Transcripts
from agent.roleplay.chat.conversations.stored_message import Alternative, StoredMessage


class Placed(NamedTuple):
    message: StoredMessage
    position: str


class Selection(NamedTuple):
    message: str
    version: str


def path_to(log: list[Placed]) -> tuple[list[StoredMessage], list[Selection]]:
    """The history that ends with the last of these messages of all branches, and the selections that show it. Both are oldest first."""
    *earlier, target = log
    branch = branch_of(target.message)
    history = [target.message]
    selections = []
    for placed in reversed(earlier):
        message = placed.message
        own_branch = branch_of(message)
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
    entry = replace(place, value=encode({"branch": branch_of(placed.message)}))
    for version in placed.message.versions():
        if [fork.branch for fork in branches.continuation_of(entry, version)[:1]] == [branch]:
            return version
    return None


def still_in_use(left: list[Placed]) -> Transcripts:
    """Describes the messages that leave the selected history, for a client that keeps them as a chat of its own."""
    stamps = {}
    for placed in left:
        if (place := at_position(placed.position)) is not None:
            stamps[branch_of(placed.message)] = place.stamp
    return {branch_of(left[-1].message): stamps} if left else {}


def branch_of(message: StoredMessage) -> str:
    return message.branch or branches.TRUNK
