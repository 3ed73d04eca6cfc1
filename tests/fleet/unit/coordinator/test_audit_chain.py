"""Tampering with the audit chain is detected and attributed to the right record."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from agent.fleet.coordinator.audit_chain import GENESIS, Record, seal, verify


def chain(count: int, after: int = 0, previous: str = GENESIS) -> list[Record]:
    made = []
    for number in range(after + 1, after + count + 1):
        record = Record(
            number=number, at=1.5 * number, by="a", actor="ada", action="x", subject=f"s{number}", after={"n": number}, previous=previous
        )
        made.append(seal(record))
        previous = made[-1].hash
    return made


def found(records: list[Record], after: int = 0, previous: str = GENESIS) -> list[tuple[int, str]]:
    return [(fault.number, fault.kind) for fault in verify(records, after, previous)[0]]


def test_valid_chain_verifies_from_any_cut() -> None:
    whole = chain(20)
    assert verify(whole) == ([], 20, whole[-1].hash)
    assert verify(whole[:7]) == ([], 7, whole[6].hash)
    assert verify(whole[7:], 7, whole[6].hash) == ([], 20, whole[-1].hash)
    assert verify([], 7, whole[6].hash) == ([], 7, whole[6].hash)


@given(st.integers(3, 12), st.randoms())
def test_tampering_is_attributed_to_its_record(count: int, chance: Random) -> None:
    whole = chain(count)
    at = chance.randrange(1, count - 1)
    number = at + 1
    changed = replace(whole[at], reason="another")
    assert found([*whole[:at], changed, *whole[at + 1 :]]) == [(number, "changed")]
    assert found([*whole[:at], seal(changed), *whole[at + 1 :]]) == [(number, "changed")]  # with a recomputed hash
    assert found([*whole[:at], *whole[at + 1 :]]) == [(number, "missing")]
    assert found([*whole[:at], whole[at + 1], whole[at], *whole[at + 2 :]]) == [(number, "reordered")]
    assert found([*whole, whole[at]]) == [(number, "repeated")]


def test_foreign_chain_is_rejected() -> None:
    ours = chain(5)
    theirs = chain(5, 5, "1" * 64)
    assert found(theirs, 5, ours[-1].hash) == [(5, "changed")]
    assert found(theirs[2:], 5, ours[-1].hash) == [(6, "missing")]
