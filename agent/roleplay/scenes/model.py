"""The requests and responses of the scene API, and the rules of turn-taking."""

from typing import Annotated, Final, Literal, NamedTuple

from msgspec import Meta, Raw, Struct
from msgspec.structs import replace

from agent.core.schema import ForBrowsers
from agent.core.units import Count
from agent.runtime.api.bodies import Body
from agent.runtime.api.errors import NO, ApiError

NULL: Final = Raw(b"null")
EventKind = Literal["post", "act", "timeout", "turns", "erased"]
ChangeKind = Literal["post", "act", "timeout", "turns", "delete", "move"]


class SceneTurns(Body):
    """Gives the players turns of at most `turn_s` seconds, starting now with the first. An empty list ends turn-taking."""

    players: tuple[str, ...]
    turn_s: Annotated[float, Meta(ge=0, le=30 * 86_400)] = 60.0


class ScenePost(Body):
    """Any JSON value, regardless of the turn. The author is the subject whose export and erasure include it."""

    author: ForBrowsers[str]
    data: ForBrowsers[Raw]


class SceneAction(Body):
    """A player's move, which ends the turn. It is refused out of turn, or if the given `turn` is over."""

    player: ForBrowsers[str]
    data: ForBrowsers[Raw]
    turn: ForBrowsers[Count | None] = None


class SceneState(Struct, frozen=True):
    """`sequence` is the last event's number. `players` is in turn order, starting with the current player. `turn` grows with every turn."""

    sequence: int
    players: tuple[str, ...]
    turn: int
    turn_s: float

    @property
    def player(self) -> str | None:
        return self.players[0] if self.players else None


class SceneEvent(Struct, frozen=True):
    """`sequence` counts from 1 without gaps. `next_player` has the turn after this event. An erased event keeps only its number."""

    sequence: int
    kind: EventKind
    author: str | None
    data: Raw
    next_player: str | None


class SceneEvents(Struct, frozen=True, omit_defaults=True):
    """Events in order. `sequence` is the scene's last event; it is below `after` if the scene was deleted.

    When `epoch` differs from the previous page's, a failover may have lost events and reused their numbers.
    """

    events: list[SceneEvent]
    more: bool
    sequence: int
    epoch: str = ""


class SceneDeleted(Struct, frozen=True):
    """`deleted` is false if the scene had no events."""

    deleted: bool


class SceneUpgraded(Struct, frozen=True):
    """`moved` is false if the scene was not in the consensus store."""

    moved: bool


EMPTY: Final = SceneState(0, (), 0, 0.0)


class Change(NamedTuple):
    """What a request, or an expired turn, does to a scene."""

    kind: ChangeKind
    author: str | None = None
    data: bytes = b"null"
    """JSON."""
    players: tuple[str, ...] = ()
    turn_s: float = 0.0
    turn: int | None = None
    request: str = ""
    """The idempotency key."""
    fingerprint: bytes = b""
    started_ms: int = 0

    def refusal(self, name: str, state: SceneState) -> ApiError | None:
        if self.kind == "act" and (state.player != self.author or self.turn not in (None, state.turn)):
            return ApiError(409, "not_owner", f"scene {name!r} is in turn {state.turn}, which belongs to {state.player!r}", NO)
        return None

    def apply(self, state: SceneState) -> SceneState:
        following = replace(state, sequence=state.sequence + 1)
        match self.kind:
            case "turns":
                return replace(following, players=self.players, turn=state.turn + 1, turn_s=self.turn_s)
            case "act" | "timeout":
                return replace(following, players=state.players[1:] + state.players[:1], turn=state.turn + 1)
            case "delete":
                return EMPTY
            case "move":
                return state
        return following

    def timer_s(self, before: SceneState) -> float | None:
        """The length of the turn that starts. 0: none does, and the timer stops. None: the timer keeps running."""
        after = self.apply(before)
        return None if after.turn == before.turn else after.turn_s if after.players else 0.0

    def event(self, after: SceneState) -> SceneEvent:
        assert self.kind != "delete" and self.kind != "move"
        return SceneEvent(after.sequence, self.kind, self.author, Raw(self.data), after.player)


def erased_event(sequence: int) -> SceneEvent:
    return SceneEvent(sequence, "erased", None, NULL, None)
