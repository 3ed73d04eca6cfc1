"""Version vectors behave like the sets of events that they represent."""

from hypothesis import given
from hypothesis import strategies as st

from agent.core.clocks import vector

REPLICAS = ("a", "b", "c")
VECTORS = st.dictionaries(st.sampled_from(REPLICAS), st.integers(1, 4))
Dot = tuple[str, int]


def events(clock: vector.Vector) -> set[Dot]:
    return {(replica, number) for replica, count in clock.items() for number in range(1, count + 1)}


@given(VECTORS, VECTORS)
def test_vectors_compare_and_merge_as_their_sets_of_events(a: dict[str, int], b: dict[str, int]) -> None:
    assert vector.descends(a, b) == (events(a) >= events(b))
    assert events(vector.merge(a, b)) == events(a) | events(b)
