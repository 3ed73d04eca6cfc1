"""The registry of command types and state machine parts. New replicated state registers a `PartType`.

The registry defines the meaning of the log, so it must match on all members. A member that meets an unknown command must stop
(`UnknownCommand`) rather than diverge.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, Union

import msgspec
from msgspec import Struct, defstruct

from agent.consensus.machine.commands import Count, Idempotent
from agent.consensus.machine.envelope import UNREADABLE
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.shared import SharedState

Footprint = frozenset[bytes] | None


class UnknownCommand(Exception):
    """The log contains a command type from a newer version."""


class SnapshotError(Exception):
    """The snapshot cannot be restored. The state is unchanged."""


class Part:
    """A part of the state. `shared` is what all parts have in common."""

    def __init__(self, shared: SharedState) -> None:
        self.shared = shared

    def freeze(self) -> Iterator[Any]:
        """Return the current state as rows whose order and format depend only on that state.

        The rows are consumed incrementally between commands, so anything that later commands can change must be copied or saved.
        """
        raise NotImplementedError

    def load(self, version: int, rows: Iterator[Any]) -> None:
        """Load rows from `freeze`, of this or an earlier `version`, into an empty part.

        Raises SnapshotError or one of `envelope.UNREADABLE`.
        """
        raise NotImplementedError

    def is_unused(self) -> bool:
        """Whether snapshots may leave this part out, so that members which do not know it can read them."""
        return False

    def lease_ended(self, lease: int, expired: bool) -> None:
        """Release everything attached to the lease."""

    def has_capacity(self) -> bool:
        """Whether in-flight commands cannot reach any limit, which out-of-order execution requires."""
        return True


def no_footprint(command: Any) -> Footprint:
    """The default footprint, which conflicts with everything and so forces the ordered path."""
    return None


def never(command: Any) -> bool:
    return False


class CommandType:
    """A registered command type.

    - `structure`: its msgspec struct, tagged with its name, plus `/version` after version 1.
    - `apply`: a method `(part, command) -> Outcome`. It must be deterministic and atomic, and must not raise.
    - `keys`: returns the keys that a command reads or writes, or None for all.
    - `commutes`: two commands of this type on the same keys may be reordered if it returns True for both.
    """

    def __init__(
        self,
        structure: type[Struct],
        apply: Callable[[Any, Any], Outcome],
        keys: Callable[[Any], Footprint] = no_footprint,
        commutes: Callable[[Any], bool] = never,
    ) -> None:
        tag = structure.__struct_config__.tag
        if not isinstance(tag, str) or not structure.__struct_config__.array_like or not structure.__struct_config__.forbid_unknown_fields:
            raise ValueError(f"{structure.__name__}: a command is array_like, forbids unknown fields and has a text for a tag")
        self.tag: str = tag
        self.name, _, version = tag.partition("/")
        self.version = int(version or 1)
        self.structure = structure
        self.apply = apply
        self.keys = keys
        self.commutes = commutes


class PartType:
    """A registered part. `name` and `version` are stored in snapshots, and `make(shared)` creates an empty instance."""

    def __init__(self, name: str, version: int, make: Callable[[SharedState], Part], commands: Iterable[CommandType]) -> None:
        self.name = name
        self.version = version
        self.make = make
        self.commands = tuple(commands)


class Registry:
    """Registered parts and commands. Every operation over all parts follows registration order."""

    def __init__(self, parts: Iterable[PartType] = ()) -> None:
        self.parts: dict[str, PartType] = {}
        self.commands: dict[str, CommandType] = {}
        self.by_structure: dict[type, CommandType] = {}
        self._envelopes: Any = None
        self._commands: Any = None
        for part in parts:
            self.add(part)

    def add(self, part: PartType) -> None:
        """Register a part. Raises ValueError on a duplicate name or tag."""
        tags = [command.tag for command in part.commands]
        duplicates = sorted(set(tags) & self.commands.keys()) or sorted(tag for tag in set(tags) if tags.count(tag) > 1)
        if part.name in self.parts or duplicates:
            raise ValueError(f"part {part.name}: {', '.join(duplicates) or 'its name'} is taken")
        self.parts[part.name] = part
        for command in part.commands:
            self.commands[command.tag] = command
            self.by_structure[command.structure] = command
        self._envelopes = self._commands = None

    def envelopes(self) -> Any:
        """Return a decoder for complete envelopes: (time_ms, session, request, acked, command)."""
        if self._envelopes is None:
            fields: list[tuple[str, Any]] = [(name, Count) for name in ("time_ms", "session", "request", "acked")]
            fields.append(("command", self._union()))
            envelope = defstruct("Envelope", fields, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True)
            self._envelopes = msgspec.msgpack.Decoder(envelope)
        return self._envelopes

    def decode(self, command: bytes) -> Any:
        """Decode a command. Raises one of `envelope.UNREADABLE`."""
        if self._commands is None:
            self._commands = msgspec.msgpack.Decoder(self._union())
        return self._commands.decode(command)

    def unknown(self, command: bytes) -> str:
        """Return the tag if the bytes look like a command of an unregistered type, else an empty string."""
        try:
            decoded = _untyped_decoder.decode(command)
        except UNREADABLE:
            return ""
        if not isinstance(decoded, list) or not decoded or not isinstance(decoded[0], str) or decoded[0] in self.commands:
            return ""
        return decoded[0]

    def footprint_of(self, command: Any) -> Footprint:
        if isinstance(command, Idempotent):
            return None
        return self.by_structure[type(command)].keys(command)

    def _union(self) -> Any:
        structures = tuple(self.by_structure)
        return Union[structures]  # noqa: UP007 - made at run time


_untyped_decoder: Final = msgspec.msgpack.Decoder()
