"""Tells a write whether its subject has been erased, usually without a statement. All calls block."""

from typing import Final, NamedTuple

from agent.documents.erasure import archive
from agent.documents.erasure.records import erasure_state
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES, Replica
from agent.documents.replication.core.clock import CausalClock

SUBJECTS_MAX: Final = 256
NEVER_ERASED_MAX: Final = 4096
SKEW_S: Final = 60.0
"""Allows for the difference between the database's clock and the agents'."""
_HINT: Final = DocumentKey(ERASURES, "")
_LATEST: Final = "SELECT id, stored FROM $documents WHERE {scope} AND collection = ? AND revision > 0 ORDER BY revision DESC LIMIT ?"


class Latest(NamedTuple):
    clock: CausalClock
    subjects: frozenset[str]
    since: float
    """They include every subject that was erased after this time."""
    never_erased: set[str]
    """Further subjects that have been looked up."""


def _complete_since(rows: list[tuple[str, float]]) -> float:
    """After which time a list of the latest records, with their times, leaves none out."""
    if len(rows) < SUBJECTS_MAX:
        return 0.0
    return min(stored for _, stored in rows) + SKEW_S


def _latest(replica: Replica) -> Latest:
    clock = replica.clock(ERASURES)
    latest: Latest | None = replica.hints.get(_HINT)
    if latest is None or latest.clock != clock:
        rows = replica.query(_LATEST, ERASURES, SUBJECTS_MAX)
        archived = archive.latest(replica.query, SUBJECTS_MAX) if replica.partition else []
        since = max(_complete_since(rows), _complete_since(archived))
        latest = Latest(clock, frozenset(subject for subject, _ in (*rows, *archived)), since, set())
        replica.keep_hint(_HINT, latest)
    return latest


def erased_since(replica: Replica, subject: str, time: float) -> float | None:
    """When the subject's last erasure was requested, unless that was before `time`."""
    if ERASURES not in replica.clocks:
        return None
    latest = _latest(replica)
    if subject in latest.never_erased or (subject not in latest.subjects and time >= latest.since):
        return None
    requested_at = erasure_state(replica, subject).requested_at
    if not requested_at:
        if len(latest.never_erased) >= NEVER_ERASED_MAX:
            latest.never_erased.clear()
        latest.never_erased.add(subject)
        return None
    return requested_at if requested_at >= time else None
