"""Passes inputs and effects straight through during the first epoch, while the log has no epoch entries.

This is the common case, and inspecting everything would add a fifth to the core's cost.
"""

from typing import Final

from agent.consensus.modes.core.epoch_storage import EpochStorage
from agent.consensus.modes.core.messages import EpochEnded, EpochMessage, EpochRequest
from agent.consensus.replica import io
from agent.consensus.replica.io import Deliver, Effect, Persist, Propose, Receive
from agent.consensus.replica.log import MEMBERS, Entry

_PASSING: Final[frozenset[type]] = frozenset((io.Wake, io.Stored, io.Storage, io.Applied, io.SnapshotTaken, io.Chunk, io.Unreachable))
_EPOCH_MESSAGES: Final[frozenset[type]] = frozenset((EpochMessage, EpochEnded, EpochRequest))
_REQUESTS: Final[frozenset[type]] = frozenset((io.Read, io.Change, io.Transfer))
_RESPONSES: Final[frozenset[type]] = frozenset((io.Proposed, io.Refused, io.ReadReady))


def passes(event: io.Input, tickets: set[int]) -> bool:
    """Whether the input can go straight to the core. Records its ticket in `tickets` if needed."""
    kind = type(event)
    if kind in _PASSING:
        return True
    if type(event) is Receive:
        return type(event.message) not in _EPOCH_MESSAGES
    if type(event) is Propose:
        return not event.kind
    if kind in _REQUESTS:
        tickets.add(event.ticket)  # type: ignore[union-attr]
        return True
    return False


def passed(effects: tuple[Effect, ...], tickets: set[int], epoch_storage: EpochStorage) -> tuple[int, Entry | None]:
    """Return how many leading effects can go straight to the host, and the last entry that they deliver.

    Records their resolved tickets and writes. Passthrough is disabled while a membership or epoch entry awaits delivery.
    """
    last = None
    for position, effect in enumerate(effects):
        if type(effect) is Persist:
            for entry in effect.entries:
                if entry.kind >= MEMBERS:
                    return position, last
            epoch_storage.passed(effect)
        elif type(effect) is Deliver:
            last = effect.entries[-1]
        elif tickets and type(effect) in _RESPONSES:
            tickets.discard(effect.ticket)  # type: ignore[union-attr]
    return len(effects), last
