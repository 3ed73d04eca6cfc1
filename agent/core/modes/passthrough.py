"""Passes inputs and effects straight through during the first epoch, while the log has no epoch entries.

This is the common case, and inspecting everything would add a fifth to the core's cost.
"""

from typing import Final

from agent.core.modes.epoch_storage import EpochStorage
from agent.core.modes.messages import EpochEnded, EpochMessage, EpochRequest
from agent.core.replica import io
from agent.core.replica.io import Deliver, Effect, Persist, Propose, Receive
from agent.core.replica.log import MEMBERS, Entry

_PASSING: Final[frozenset[type]] = frozenset((io.Wake, io.Stored, io.Storage, io.Applied, io.SnapshotTaken, io.Chunk, io.Unreachable))
_OF_EPOCHS: Final[frozenset[type]] = frozenset((EpochMessage, EpochEnded, EpochRequest))
_ASKED: Final[frozenset[type]] = frozenset((io.Read, io.Change, io.Transfer))
_ANSWERS: Final[frozenset[type]] = frozenset((io.Proposed, io.Refused, io.ReadReady))


def passes(event: io.Input, tickets: set[int]) -> bool:
    """Is this for the core, whatever the epoch? What it asks is noted."""
    kind = type(event)
    if kind in _PASSING:
        return True
    if type(event) is Receive:
        return type(event.message) not in _OF_EPOCHS
    if type(event) is Propose:
        return not event.kind
    if kind in _ASKED:
        tickets.add(event.ticket)  # type: ignore[union-attr]
        return True
    return False


def passed(effects: tuple[Effect, ...], tickets: set[int], epoch_storage: EpochStorage) -> tuple[int, Entry | None]:
    """How many of them go to the host as they are, up to the first that an epoch has to see; and the last entry that they deliver.
    What they answer and write is noted. While an entry about members or epochs is in the log and not delivered, nothing passes."""
    last = None
    for at, effect in enumerate(effects):
        if type(effect) is Persist:
            for entry in effect.entries:
                if entry.kind >= MEMBERS:
                    return at, last
            epoch_storage.passed(effect)
        elif type(effect) is Deliver:
            last = effect.entries[-1]
        elif tickets and type(effect) in _ANSWERS:
            tickets.discard(effect.ticket)  # type: ignore[union-attr]
    return len(effects), last
