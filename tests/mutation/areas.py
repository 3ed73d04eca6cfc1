"""The code that guards data, and the quick tests that should notice a bug in it."""

from typing import NamedTuple


class Area(NamedTuple):
    sources: list[str]
    """Glob patterns below agent/."""
    tests: list[str]
    """Paths below tests/, cheapest first: the first failure ends a mutant's run."""


AREAS = {
    "raft": Area(
        ["core/raft/*.py"],
        [
            "transcripts/test_raft.py",
            "unit/raft",
            "conformance/test_etcd_arithmetic.py",
            "conformance/test_etcd_interactions.py",
        ],
    ),
    "commits": Area(
        ["database/commit.py"],
        ["unit/database/test_commit.py", "unit/database/test_commit_interleavings.py"],
    ),
    "replication": Area(
        ["core/clocks/session_token.py", "core/replication/*.py", "documents/replication/*.py", "documents/partitions/snapshots.py"],
        ["unit/replication", "unit/documents", "sim/documents"],
    ),
    "erasure": Area(
        ["documents/erasure/*.py", "documents/subjects/*.py", "documents/api/subject*.py", "chat/personas/ownership.py"],
        [
            "unit/erasure",
            "sim/documents/test_failing_jobs.py",
            "sim/documents/test_removals.py",
            "integration/documents/test_lifecycle.py",
        ],
    ),
    "tokens": Area(
        ["browser/gateway.py", "browser/tokens.py", "runtime/api/user_*.py", "documents/api/rules.py", "chat/rules.py"],
        ["unit/tokens", "integration/browser"],
    ),
}
