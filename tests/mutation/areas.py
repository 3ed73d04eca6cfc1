"""The code that guards data, and the quick tests that should notice a bug in it."""

from typing import NamedTuple


class Area(NamedTuple):
    sources: list[str]
    """Glob patterns below agent/."""
    tests: list[str]
    """Paths below tests/, cheapest first: the first failure ends a mutant's run."""


AREAS = {
    "raft": Area(
        ["consensus/raft/*.py"],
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
        [
            "core/clocks/session_token.py",
            "documents/replication/core/*.py",
            "documents/replication/*.py",
            "documents/partitions/snapshots.py",
        ],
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
    "completions": Area(
        ["chat/completions/*.py", "chat/transcripts/*.py", "chat/turns/*.py"],
        [
            "unit/transcripts",
            "unit/completions",
            "unit/chat",
            "property/test_model_output.py",
            "property/test_transcripts.py",
            "integration/completions",
        ],
    ),
    "context": Area(
        ["chat/search/*.py", "chat/scoring/*.py", "chat/indexes/*.py"],
        [
            "unit/test_relevance.py",
            "unit/search",
            "unit/chat",
            "integration/search",
            "integration/documents/test_message_index.py",
            "integration/completions",
        ],
    ),
    "watches": Area(
        ["documents/api/watches.py", "documents/changes/streams.py", "documents/changes/subscriptions.py", "chat/watchers.py"],
        [
            "unit/chat/test_watchers.py",
            "unit/documents/test_watches.py",
            "unit/documents/test_change_stream.py",
            "unit/documents/test_subscriptions.py",
            "integration/documents/test_change_streams.py",
            "integration/documents/test_pushed_watches.py",
            "integration/documents/test_live.py",
        ],
    ),
    "rooms": Area(
        ["rooms/*.py"],
        ["unit/rooms", "integration/rooms/test_storage_faults.py", "integration/rooms"],
    ),
    "access": Area(
        ["core/access.py", "access/*_guard.py", "access/*_rules.py", "access/policy.py"],
        ["unit/access", "integration/access"],
    ),
    "cells": Area(
        ["cells/directory/*.py", "cells/moves/*.py", "cells/ownership/*.py", "cells/routing/*.py"],
        ["unit/cells", "sim/cells", "integration/cells"],
    ),
    "admission": Area(
        [f"core/routing/{name}.py" for name in ("admission", "concurrency", "gradient", "overload", "stall", "stuck")],
        ["unit/routing", "property/routing", "sim/routing"],
    ),
    "planner": Area(
        [f"database/sql/{name}.py" for name in ("analysis", "gather", "planner", "scatter")],
        [
            "unit/database/test_sql_analysis.py",
            "unit/database/test_sql_plans.py",
            "unit/database/test_sql_routing.py",
            "integration/database/test_database_differential.py",
            "integration/database/test_database_like_postgresql.py",
            "integration/database/test_database_router.py",
        ],
    ),
}
