"""The pytest option ``--part``, which splits the quick suite by path, so that a run imports only its own modules."""

import re
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[1]
FOLDERS = ("unit", "transcripts")
SCENARIOS = {
    "proxy": "integration/proxy/test_clients.py",
    "grpc": "integration/proxy/test_grpc.py",
    "cache": "integration/cache/test_policy.py",
    "plugins": "integration/plugins/test_bundled.py",
    "model traffic": "transparency/test_openai.py",
    "chat": "contract/test_conversations.py",
    "completions": "integration/completions/test_completions.py",
    "chat lifecycle": "integration/chat_lifecycle/test_chat_lifecycle.py",
    "cells": "integration/cells/test_routing.py",
    "user tokens": "integration/browser/test_user_tokens.py",
    "tracing": "integration/telemetry/test_tracing.py",
    "tcp": "integration/proxy/test_tcp.py",
    "identity": "integration/identity/test_mtls.py",
    "discovery": "integration/cluster/test_discovery_agents.py",
    "cluster": "integration/cluster/test_operations.py",
    "network": "integration/network/test_identities.py",
    "consensus": "integration/state/test_group.py",
    "prefetch": "integration/cache/test_prefetch.py",
    "objects": "integration/objects/test_compare_and_set.py",
    "documents": "integration/documents/test_agent.py",
    "rooms": "integration/rooms/test_room_management.py",
    "scenes": "integration/rooms/test_scenes.py",
    "access": "integration/access/test_roles.py",
    "api": "integration/state/test_group.py",
    "shared_cache": "integration/shared_cache/test_warm_start.py",
    "tiers": "integration/redis/test_tier_agents.py",
    "coordinator": "integration/coordinator/test_process.py",
    "control": "integration/control/test_processes.py",
    "shards": "integration/shards/test_shards.py",
    "insights": "integration/insights/test_agent.py",
    "database": "integration/database/test_database_transactions.py",
    "injector": "integration/kubernetes/test_injector.py",
    "routing": "integration/routing/test_routing.py",
    "backup": "integration/backup/test_recovery.py",
}
"""One end-to-end module for each feature. With `FOLDERS`, these are the core; every other module is in the rest."""
ALL_SLOW = re.compile(r"^pytestmark = \[?pytest\.mark\.slow(,.*|\])?$", re.MULTILINE)


def part_of(module: Path) -> str:
    path = module.relative_to(TESTS)
    is_core = path.parts[0] in FOLDERS or path.as_posix() in SCENARIOS.values()
    return "core" if is_core else "rest"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", choices=("core", "rest"), help="run one part of the suite, unless paths or -k select the tests")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """None leaves the decision to pytest."""
    if not collection_path.match("test_*.py"):
        return None
    options = config.option
    has_own_selection = options.file_or_dir or options.keyword
    if options.part and not has_own_selection and part_of(collection_path) != options.part:
        return True
    if options.markexpr == "not slow" and ALL_SLOW.search(collection_path.read_text(encoding="utf-8")):
        return True
    return None
