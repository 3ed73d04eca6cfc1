"""The staleness checker, on examples and against its definition."""

from hypothesis import given
from hypothesis import strategies as st

from tests.harness.objects.staleness import broken_sessions, invented_reads, lags, stale_reads, unordered_writes
from tests.simulators.history.operation import Operation


def put(rank: int, start: float, end: float, process: int = 0, key: str = "k") -> Operation:
    return Operation(process, "put", key, (f"v{rank}",), rank, start, end)


def get(rank: int | None, start: float, process: int = 1, key: str = "k") -> Operation:
    return Operation(process, "get", key, (), None if rank is None else (rank, f"v{rank}"), start, start + 0.1)


def test_staleness_starts_at_the_first_newer_acknowledged_write() -> None:
    history = [put(1, 0, 1), put(2, 2, 3), put(3, 4, 5), get(1, 6), get(2, 6), get(3, 6), get(None, 6), get(1, 2.9)]
    assert lags(history) == [3.0, 1.0]
    assert [one.operation for one in stale_reads(history, lambda read: 1.0)] == [history[3]]
    assert [one.by for one in stale_reads(history, lambda read: 0.5)] == [history[1], history[2]]
    assert "3.0000 s behind" in repr(stale_reads(history, lambda read: 1.0)[0])


def test_only_acknowledged_writes_and_deletes_of_the_key_count() -> None:
    unknown = Operation(0, "put", "k", ("v9",), None, 1.0)
    deleted = Operation(0, "delete", "k", (), 5, 2.0, 3.0)
    history = [put(1, 0, 0.5), unknown, put(7, 1, 2, key="other"), get(1, 4)]
    assert lags(history) == []
    assert lags([*history, deleted]) == [1.0]


def test_read_your_writes_and_monotonic_reads() -> None:
    own = [put(5, 0, 1), get(4, 2, process=0), get(4, 2, process=1), get(None, 2.5, process=0), get(5, 3, process=0)]
    assert [one.operation for one in broken_sessions(own)] == [own[1]]
    back = [get(5, 0), get(4, 1), get(5, 2)]
    assert [one.operation for one in broken_sessions(back)] == [back[1]]


def test_unwritten_value_is_a_violation() -> None:
    history = [put(1, 5, 6), get(1, 5.5), get(1, 1), get(2, 7)]
    assert [one.operation for one in invented_reads(history)] == [history[2], history[3]]


def test_a_later_write_ranks_above() -> None:
    history = [put(5, 0, 1), put(4, 0.5, 2), put(3, 3, 4), put(6, 3, 5)]
    assert [one.operation for one in unordered_writes(history)] == [history[2]]


@given(st.lists(st.tuples(st.integers(0, 5), st.integers(0, 10), st.integers(0, 3), st.booleans()), max_size=12))
def test_checker_matches_the_definition(rows: list[tuple[int, int, int, bool]]) -> None:
    history = [get(rank, start) if reads else put(rank, start, start + took) for rank, start, took, reads in rows]
    expected = []
    for read in history:
        newer = (
            [one.end for one in history if one.name == "put" and one.end <= read.start and one.output > read.output[0]]
            if read.name == "get"
            else []
        )
        if newer:
            expected.append(read.start - min(newer))
    assert lags(history) == expected
