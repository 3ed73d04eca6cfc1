"""Blocking wrappers of rooms and scenes. `pilotfish.room` and `pilotfish.scenes` document the methods."""

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from pilotfish import rooms, scenes
from pilotfish.portal import Portal

if TYPE_CHECKING:
    from pycrdt import Doc

    from pilotfish.room import Room as AsyncRoom

T = TypeVar("T")


def _call(portal: Portal, function: Callable[[], T]) -> T:
    async def call() -> T:
        return function()

    return portal.run(call())


class Room:
    def __init__(self, portal: Portal, room: "AsyncRoom") -> None:
        self.name = room.name
        self._portal = portal
        self._room = room

    @property
    def is_connected(self) -> bool:
        return self._room.is_connected

    def with_doc(self, function: "Callable[[Doc[Any]], T]") -> T:
        """Call `function` with the pycrdt document on the SDK's thread, the only one that may use it."""
        return _call(self._portal, lambda: function(self._room.doc))

    def text(self, field: str) -> str:
        return _call(self._portal, lambda: self._room.text(field))

    def append_text(self, field: str, insert: str) -> None:
        _call(self._portal, lambda: self._room.append_text(field, insert))

    def splice_text(self, field: str, index: int, delete: int = 0, insert: str = "") -> None:
        _call(self._portal, lambda: self._room.splice_text(field, index, delete, insert))

    def array(self, field: str) -> list[Any]:
        return _call(self._portal, lambda: self._room.array(field))

    def append(self, field: str, value: object) -> None:
        _call(self._portal, lambda: self._room.append(field, value))

    def map(self, field: str) -> dict[str, Any]:
        return _call(self._portal, lambda: self._room.map(field))

    def set(self, field: str, key: str, value: object) -> None:
        _call(self._portal, lambda: self._room.set(field, key, value))

    def presence(self) -> dict[int, Any]:
        return _call(self._portal, self._room.presence)

    def set_presence(self, state: dict[str, Any] | None) -> None:
        _call(self._portal, lambda: self._room.set_presence(state))

    def changes(self) -> Iterator[None]:
        return self._portal.iterate(self._room.changes())

    def flush(self, *, timeout_s: float | None = None) -> None:
        self._portal.run(self._room.flush(timeout_s=timeout_s))

    def leave(self) -> None:
        self._portal.run(self._room.leave())

    def __enter__(self) -> "Room":
        self._portal.run(self._room.__aenter__())
        return self

    def __exit__(self, kind: object, *rest: object) -> None:
        self._portal.run(self._room.__aexit__(kind, *rest))


class Rooms:
    def __init__(self, portal: Portal, client: rooms.Rooms) -> None:
        self._portal = portal
        self._rooms = client

    def join(self, name: str) -> Room:
        return Room(self._portal, _call(self._portal, lambda: self._rooms.join(name)))

    def token(self, name: str, access: rooms.Access, *, ttl_s: float = 3600.0) -> str:
        return self._portal.run(self._rooms.token(name, access, ttl_s=ttl_s))


class Scene:
    def __init__(self, portal: Portal, scene: scenes.Scene) -> None:
        self.name = scene.name
        self._portal = portal
        self._scene = scene

    def set_turns(self, players: Sequence[str], *, turn_s: float = 60.0) -> scenes.SceneEvent:
        return self._portal.run(self._scene.set_turns(players, turn_s=turn_s))

    def post(self, author: str, data: object) -> scenes.SceneEvent:
        return self._portal.run(self._scene.post(author, data))

    def act(self, player: str, data: object, *, turn: int | None = None) -> scenes.SceneEvent:
        return self._portal.run(self._scene.act(player, data, turn=turn))

    def state(self) -> scenes.SceneState:
        return self._portal.run(self._scene.state())

    def wait_for_turn(self, player: str, *, wait_s: float | None = None) -> int:
        return self._portal.run(self._scene.wait_for_turn(player, wait_s=wait_s))

    def history(self, *, after: int | None = None) -> list[scenes.SceneEvent]:
        return self._portal.run(self._scene.history(after=after))

    def events(self, *, after: int | None = None) -> Iterator[scenes.SceneEvent]:
        return self._portal.iterate(self._scene.events(after=after))

    def delete(self) -> None:
        self._portal.run(self._scene.delete())
