"""Smoke test of the installed build, run by `make test-compiled`: proxy, cache and consensus through the compiled modules."""

import filecmp
import sysconfig
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.agent import ROOT, build_directory
from tests.harness.command import pilotfish
from tests.integration.cache.test_coalescing import rig, test_one_request_at_the_upstream_for_many_clients
from tests.integration.routing.test_protection import test_many_at_once_with_everything_on
from tests.integration.routing.test_retries import test_a_post_is_never_sent_twice_and_idempotent_methods_are
from tests.integration.state.test_group import (
    group,
    test_a_lock_passes_between_clients_of_different_agents,
    test_a_session_counts_once_over_the_kill_of_the_leader,
    test_a_watch_at_one_agent_hears_of_writes_at_another_and_goes_on_at_a_third,
    test_an_agent_without_a_copy_of_the_state_gives_the_same_answers,
    test_what_one_agent_was_told_every_agent_tells,
)

__all__ = [
    "group",
    "rig",
    "test_a_lock_passes_between_clients_of_different_agents",
    "test_a_post_is_never_sent_twice_and_idempotent_methods_are",
    "test_a_session_counts_once_over_the_kill_of_the_leader",
    "test_a_watch_at_one_agent_hears_of_writes_at_another_and_goes_on_at_a_third",
    "test_an_agent_without_a_copy_of_the_state_gives_the_same_answers",
    "test_many_at_once_with_everything_on",
    "test_one_request_at_the_upstream_for_many_clients",
    "test_what_one_agent_was_told_every_agent_tells",
]
pytestmark = pytest.mark.slow


def differing() -> list[str]:
    """Modules of the checkout that are not installed as they are."""
    installed = Path(sysconfig.get_path("purelib"))
    sources = sorted((ROOT / "agent").rglob("*.py"))
    return [str(path.relative_to(ROOT)) for path in sources if not _alike(path, installed / path.relative_to(ROOT))]


def _alike(path: Path, other: Path) -> bool:
    return other.exists() and filecmp.cmp(path, other, shallow=False)


@pytest.fixture(scope="module", autouse=True)
def installed() -> Iterator[None]:
    others = differing()
    if others:
        pytest.skip(f"{len(others)} modules of the checkout are not installed as they are, such as {others[0]}")
    if build_directory() == ROOT and not any(Path(sysconfig.get_path("platlib"), "agent").rglob("*.so")):
        pytest.skip("the installed build is interpreted: run `make test-compiled`")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PILOTFISH_TEST_BUILD", "installed")
        yield


def test_the_installed_build_is_compiled() -> None:
    assert "(compiled, " in pilotfish("version").stdout
