"""Reconciliation of one node's state among holders that lose, repeat and reorder deltas, against the origin's own history."""

from random import Random

from hypothesis import example, given, settings
from hypothesis import strategies as st

from agent.cluster.gossip.messages import Item, NodeDelta
from agent.cluster.gossip.state import NodeState
from tests.harness.budget import examples

KEYS = ("a", "b", "c", "d")
Step = tuple[str, int, int, int]
KINDS = (
    "put",
    "put",
    "put",
    "delete",
    "delete",
    "delta",
    "delta",
    "delta",
    "early",
    "deliver",
    "deliver",
    "deliver",
    "collect",
    "collect",
    "restart",
)


def steps_of(seed: int) -> list[Step]:
    """A history to run. Seeds find deep ones more often than lists that are drawn step by step."""
    random = Random(seed)
    weights = [1] * (len(KINDS) - 1) + [random.choice((0, 0, 0.1))]
    kinds = random.choices(KINDS, weights, k=random.randrange(20, 160))
    return [(kind, random.randrange(4), random.randrange(4), random.randrange(60)) for kind in kinds]


class Run:
    """Holder 0 is the origin. Deltas may be delivered late and repeatedly."""

    def __init__(self) -> None:
        self.now = 0.0
        self.holders = [NodeState("n", 1, 0.0) for _ in range(4)]
        self.history: dict[tuple[int, str], dict[int, bytes | None]] = {}
        self.deltas: list[NodeDelta] = []
        self.newest: dict[tuple[int, int, str], int] = {}

    @property
    def origin(self) -> NodeState:
        return self.holders[0]

    def step(self, step: Step, number: int) -> None:
        kind, i, j, index = step
        self.now += 1.0
        holder = self.holders[i]
        if kind in ("put", "delete"):
            self.put(KEYS[j], b"v%d" % number if kind == "put" else None)
        elif kind == "delta" and i != j:
            delta = holder.delta_for(self.holders[j].position(), 80 if index % 3 else 10_000)
            self.deltas += [delta] if delta is not None else []
        elif kind == "early" and self.origin.floor:
            self.deltas.append(self.last_version())
        elif kind == "deliver" and self.deltas and i:
            # Mostly recent deltas, sometimes an old one.
            age = index % 5 if index < 50 else index
            holder.apply(self.deltas[max(len(self.deltas) - 1 - age, 0)], self.now)
        elif kind == "collect":
            holder.collect(self.now - index % 6)
        elif kind == "restart":
            self.origin.advance_generation(self.origin.generation + 1, self.now)
            for key, held in self.origin.items.items():
                self.history.setdefault((self.origin.generation, key), {})[held.version] = held.value

    def last_version(self) -> NodeDelta:
        """What an urgent broadcast carries: the newest version alone."""
        origin = self.origin
        items = tuple(Item(key, held.version, held.value) for key, held in origin.items.items() if held.version == origin.floor)
        return NodeDelta("n", origin.generation, origin.collected, origin.floor - 1, origin.floor, origin.floor, items)

    def put(self, key: str, value: bytes | None) -> None:
        if self.origin.put(key, value, self.now):
            self.history.setdefault((self.origin.generation, key), {})[self.origin.floor] = value

    def as_of(self, generation: int, key: str, floor: int) -> tuple[int, bytes | None]:
        """The newest version of a key that is not after `floor`, and its value."""
        versions = [version for version in self.history.get((generation, key), {}) if version <= floor]
        return (max(versions), self.history[generation, key][max(versions)]) if versions else (0, None)

    def check(self, holder: NodeState) -> None:
        for key in KEYS:
            version, value = self.as_of(holder.generation, key, holder.floor)
            held = holder.items.get(key)
            seen = (id(holder), holder.generation, key)
            written = self.history.get((holder.generation, key), {})
            if held is not None and held.value is not None:
                assert written[held.version] == held.value  # never made up
                # Never regress to a replaced or deleted version.
                assert held.version >= self.newest.get(seen, 0)
                if not holder.refilling:
                    # No older than the floor, unless a newer version is still to come.
                    assert held.version >= version or any(later > holder.floor for later in written)
            elif held is None and not holder.refilling and value is not None:
                assert any(later > holder.floor for later in written)  # superseded: still to come
            if held is not None:
                self.newest[seen] = max(self.newest.get(seen, 0), held.version)

    def settle(self) -> None:
        """Everyone exchanges with everyone until nothing moves."""
        for _ in range(60):
            for giver in self.holders:
                for taker in self.holders[1:]:
                    delta = giver.delta_for(taker.position(), 130)
                    if delta is not None and giver is not taker:
                        taker.apply(delta, self.now)


@settings(max_examples=examples(200))
@example(1449100)  # a refill from another lagging holder includes a key deleted before our floor
@given(st.integers(0, 2**32))
def test_holders_never_go_back_and_always_converge(seed: int) -> None:
    run = Run()
    for number, step in enumerate(steps_of(seed)):
        run.step(step, number)
        for holder in run.holders:
            run.check(holder)
    run.settle()
    for holder in run.holders[1:]:
        assert dict(holder.live()) == dict(run.origin.live())
        assert holder.floor == run.origin.floor and not holder.refilling


def test_a_holder_that_missed_a_collected_tombstone_is_refilled_and_drops_the_deleted_key() -> None:
    run = Run()
    run.put("a", b"1")
    run.put("b", b"2")
    behind = run.holders[1]
    behind.apply(run.origin.delta_for(behind.position(), 10_000), 1.0)
    run.put("a", None)
    run.put("c", b"3")
    run.origin.collect(99.0)
    assert "a" not in run.origin.items
    delta = run.origin.delta_for(behind.position(), 130)
    assert delta is not None and delta.after == 0
    changes = behind.apply(delta, 2.0)
    if behind.refilling:
        assert dict(behind.live())["a"] == b"1"  # readable until the refill completes
        changes = behind.apply(run.origin.delta_for(behind.position(), 10_000), 3.0)
    assert ("a", None) in changes
    assert dict(behind.live()) == {"b": b"2", "c": b"3"}


def test_unchanged_value_keeps_its_version() -> None:
    state = NodeState("n", 1, 0.0)
    assert state.put("a", b"1", 0.0)
    assert not state.put("a", b"1", 1.0)
    assert not state.put("b", None, 1.0)
    assert state.floor == 1


def lagging() -> tuple[Run, NodeDelta, NodeState]:
    """x, k, y are set, k is deleted and collected; a holder is in the middle of the refill. With a delta from before the deletion."""
    run = Run()
    for key in ("x", "k", "y"):
        run.put(key, b"1")
    old = run.origin.delta_for(None, 10_000)
    run.put("k", None)
    run.origin.collect(99.0)
    holder = run.holders[1]
    holder.apply(run.origin.delta_for(holder.position(), 80), 1.0)
    assert old is not None and holder.refilling and holder.floor == 1
    return run, old, holder


def test_a_late_delta_cannot_slip_a_deleted_key_into_a_refill() -> None:
    run, old, holder = lagging()
    holder.apply(old, 2.0)
    run.settle()
    assert dict(holder.live()) == {"x": b"1", "y": b"1"}


def test_partial_refill_is_not_forwarded_and_resumes_from_any_full_copy() -> None:
    run, _, holder = lagging()
    assert holder.delta_for(None, 10_000) is None
    complete = run.holders[2]
    complete.apply(run.origin.delta_for(complete.position(), 10_000), 2.0)
    holder.apply(complete.delta_for(holder.position(), 10_000), 3.0)
    assert not holder.refilling
    assert dict(holder.live()) == {"x": b"1", "y": b"1"}
