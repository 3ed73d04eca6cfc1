"""Audit records and their hash chain. No I/O, so exported files can be verified anywhere."""

import hashlib
from collections.abc import Iterable
from typing import Any, Final

import msgspec
from msgspec import Struct

GENESIS: Final = "0" * 64
"""The `previous` hash of the first record."""


class Record(Struct, frozen=True, kw_only=True):
    """One audit record.

    `number` counts from 1 without gaps, `at` is Unix time and `by` is the writing replica. `hash` is the SHA-256 of all other fields,
    including the preceding record's hash (`previous`).
    """

    version: int = 1
    number: int
    at: float
    by: str
    actor: str
    action: str
    subject: str
    before: Any = None
    after: Any = None
    reason: str = ""
    previous: str
    hash: str = ""


class Head(Struct, frozen=True):
    """The number and hash of the latest record, and of the latest archived record."""

    number: int = 0
    hash: str = GENESIS
    archived: int = 0
    archived_hash: str = GENESIS
    version: int = 1


class Page(Struct, frozen=True):
    """A page of records with the chain's head. `more` is true if further records follow."""

    head: Head
    records: list[Record]
    more: bool


class Fault(Struct, frozen=True):
    """A defect in the chain. `kind` is changed, missing, reordered or repeated."""

    number: int
    kind: str
    text: str


def seal(record: Record) -> Record:
    """Return the record with its hash set. Keys are sorted first, so the hash does not depend on the writer."""
    return msgspec.structs.replace(record, hash=hash_of(record))


def hash_of(record: Record) -> str:
    plain = msgspec.to_builtins(record)
    del plain["hash"]
    return hashlib.sha256(msgspec.json.encode(plain, order="deterministic")).hexdigest()


def verify(records: Iterable[Record], after: int = 0, previous: str = GENESIS) -> tuple[list[Fault], int, str]:
    """Verify records that follow number `after`, whose hash is `previous`. Return the faults, last number and last hash."""
    faults: list[Fault] = []
    known: dict[int, Record] = {}
    highest = after
    for record in records:
        number = record.number
        if number in known:
            faults.append(Fault(number, "repeated", f"record {number} appears twice"))
            continue
        if number < highest:
            faults.append(Fault(number, "reordered", f"record {number} appears after record {highest}"))
        highest = max(highest, number)
        known[number] = record
    last, tip = after, previous
    for number, record in sorted(known.items()):
        if number > last + 1:
            faults.append(missing(last + 1, number - 1))
        elif record.previous != tip and not any(fault.number == last for fault in faults):
            faults.append(Fault(last, "changed", f"record {last} is not the original predecessor of record {number}"))
        if hash_of(record) != record.hash:
            faults.append(Fault(number, "changed", f"record {number} was changed after it was written"))
        last, tip = number, record.hash
    return faults, last, tip


def missing(first: int, last: int, where: str = "") -> Fault:
    """Build the fault for a range of missing records. `where` is appended to the message."""
    gap = f"record {first} is" if first == last else f"records {first} to {last} are"
    return Fault(first, "missing", f"{gap} missing{where}")
