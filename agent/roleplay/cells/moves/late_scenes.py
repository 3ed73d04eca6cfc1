"""Turns the events that another cell has added to a scene into requests to the scene's home.

A scene has one order, so they go to its end. While they continue the home's scene, they also take their turns.
Otherwise the home's turn order stays, and an action becomes a post.
"""

from typing import Final, NamedTuple

from msgspec import json

from agent.documents.crdt.entries import Entry
from agent.documents.keys import DocumentKey
from agent.roleplay.cells.routing.scenes import SceneRequest
from agent.roleplay.scenes.api import TURN_S_MIN
from agent.roleplay.scenes.documents import GLOBAL_GROUP
from agent.roleplay.scenes.model import SceneEvent, SceneState
from agent.roleplay.scenes.records import COLLECTION, event_key

TIMEOUT_S: Final = 10.0


class EventId(NamedTuple):
    """The parts of `NAME/@GROUP/GENERATION.SEQUENCE`. They sort in the order of the events."""

    scene: str
    group: str
    generation: int
    sequence: int

    @property
    def head(self) -> DocumentKey:
        return DocumentKey(COLLECTION, f"{self.scene}/@{self.group}")

    @property
    def key(self) -> DocumentKey:
        return event_key(self.head, self.generation, self.sequence)

    def in_group(self, group: str) -> EventId:
        return self if self.group == GLOBAL_GROUP else self._replace(group=group)


def event_id(key: DocumentKey) -> EventId | None:
    """Parse the key of a scene's event. Returns None for any other."""
    scene, _, rest = key.id.rpartition("/@")
    group, _, number = rest.partition("/")
    generation, _, sequence = number.partition(".")
    if key.collection != COLLECTION or not (generation.isdecimal() and sequence.isdecimal()):
        return None
    return EventId(scene, group, int(generation), int(sequence))


def request_for(place: EventId, entry: Entry, state: SceneState, turn_s: float) -> SceneRequest | None:
    """Build the request that repeats an event in a scene with this state. Returns None if it has nothing to add."""
    event = json.decode(entry.value, type=SceneEvent)
    continues = event.sequence == state.sequence + 1
    body: dict[str, object]
    if event.kind == "act" and continues and event.author == state.player:
        route, body = "actions", {"player": event.author, "data": event.data}
    elif event.kind in ("act", "post"):
        route, body = "events", {"author": event.author, "data": event.data}
    elif continues:
        players = event.data if event.kind == "turns" else state.players[1:] + state.players[:1]
        route, body = "turns", {"players": players, "turn_s": max(turn_s, TURN_S_MIN)}
    else:
        return None
    parameters = {"scope": b"global"} if place.group == GLOBAL_GROUP else {}
    key = f"merged-{place.sequence}-{entry.stamp}"
    return SceneRequest(f"POST /v1/scenes/{{name}}/{route}", place.scene, parameters, key, json.encode(body), TIMEOUT_S, 0.0)
