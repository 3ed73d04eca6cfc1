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
            "consensus/unit/transcripts/test_raft.py",
            "consensus/unit/raft",
            "consensus/conformance/test_etcd_arithmetic.py",
            "consensus/conformance/test_etcd_interactions.py",
        ],
    ),
    "commits": Area(
        ["database/commit.py"],
        ["database/unit/sql/test_commit.py", "database/sim/test_commit_interleavings.py"],
    ),
    "replication": Area(
        [
            "core/clocks/session_token.py",
            "documents/replication/core/*.py",
            "documents/replication/*.py",
            "documents/partitions/snapshots.py",
        ],
        ["documents/unit/replication", "documents/unit/store", "documents/sim"],
    ),
    "erasure": Area(
        [
            "documents/erasure/*.py",
            "documents/subjects/*.py",
            "documents/api/subject*.py",
            "roleplay/chat/personas/ownership.py",
        ],
        [
            "documents/unit/erasure",
            "documents/sim/test_failing_jobs.py",
            "documents/sim/test_removals.py",
            "documents/integration/store/test_lifecycle.py",
        ],
    ),
    "tokens": Area(
        [
            "roleplay/browser/gateway.py",
            "roleplay/browser/tokens.py",
            "runtime/api/user_*.py",
            "documents/subjects/revoked_watches.py",
            "documents/api/endpoints.py",
            "roleplay/chat/rules.py",
        ],
        ["roleplay/unit/browser", "roleplay/integration/browser"],
    ),
    "completions": Area(
        ["roleplay/chat/completions/*.py", "roleplay/chat/transcripts/*.py", "roleplay/chat/turns/*.py"],
        [
            "roleplay/unit/transcripts",
            "roleplay/unit/completions",
            "roleplay/unit/chat",
            "roleplay/property/chat/test_model_output.py",
            "roleplay/property/chat/test_transcripts.py",
            "roleplay/integration/completions",
        ],
    ),
    "context": Area(
        [
            "roleplay/chat/search/*.py",
            "roleplay/chat/scoring/*.py",
            "roleplay/chat/indexes/*.py",
            "documents/search/*.py",
            "documents/text_index/*.py",
        ],
        [
            "documents/unit/search",
            "roleplay/unit/search",
            "roleplay/unit/chat",
            "roleplay/integration/search",
            "roleplay/integration/chat/test_message_index.py",
            "roleplay/integration/completions",
        ],
    ),
    "watches": Area(
        ["documents/api/watches.py", "documents/changes/streams.py", "documents/changes/subscriptions.py", "roleplay/chat/watchers.py"],
        [
            "roleplay/unit/chat/test_watchers.py",
            "documents/unit/store/test_watches.py",
            "documents/unit/store/test_change_stream.py",
            "documents/unit/store/test_subscriptions.py",
            "documents/integration/store/test_change_streams.py",
            "documents/integration/store/test_pushed_watches.py",
            "roleplay/integration/chat/test_live.py",
        ],
    ),
    "rooms": Area(
        ["roleplay/rooms/*.py"],
        ["roleplay/unit/rooms", "roleplay/integration/rooms/test_storage_faults.py", "roleplay/integration/rooms"],
    ),
    "access": Area(
        ["core/access.py", "access/*_guard.py", "access/policy.py"],
        ["across/unit/access", "across/integration/access"],
    ),
    "cells": Area(
        [
            "roleplay/cells/directory/*.py",
            "roleplay/cells/moves/*.py",
            "roleplay/cells/ownership/*.py",
            "roleplay/cells/routing/*.py",
            "documents/cells/*.py",
        ],
        ["roleplay/unit/cells", "roleplay/sim/cells", "roleplay/integration/cells"],
    ),
    "admission": Area(
        [f"proxy/routing/{name}.py" for name in ("admission", "concurrency", "gradient", "overload", "stall")],
        ["proxy/unit/routing", "proxy/property/routing", "proxy/sim/routing"],
    ),
    "planner": Area(
        [f"database/sql/{name}.py" for name in ("analysis", "gather", "planner", "scatter")],
        [
            "database/unit/sql/test_sql_analysis.py",
            "database/unit/sql/test_sql_plans.py",
            "database/unit/sql/test_sql_routing.py",
            "database/integration/test_database_differential.py",
            "database/integration/test_database_like_postgresql.py",
            "database/integration/test_database_router.py",
        ],
    ),
}
