"""Smoke test of the installed build, run by `make test-compiled`: proxy, native module, cache, consensus, gateways, documents and cells."""

import filecmp
import os
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from pilotfish import Sidecar, Update
from tests.cache.integration.http.test_coalescing import rig, test_one_request_at_the_upstream_for_many_clients
from tests.cluster.integration.network.test_identities import pair, test_gateways_link_by_identity_until_another_is_expected
from tests.consensus.integration.state.test_group import (
    group,
    test_a_lock_passes_between_clients_of_different_agents,
    test_non_replica_gives_the_same_responses,
    test_session_deduplicates_across_a_leader_kill,
    test_watch_sees_remote_writes_and_resumes_on_another_agent,
    test_writes_are_visible_on_every_agent,
)
from tests.fleet.integration.identity.test_mtls import test_grpc_carries_identity_and_obeys_rules
from tests.harness.agent import ROOT, build_directory
from tests.harness.command import pilotfish
from tests.harness.documents.cells import Cells
from tests.harness.objects.agents import fleet
from tests.harness.proxy.sidecars import sidecars
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import wait_until
from tests.proxy.integration.datapath.test_tunnels import test_accepted_upgrade_becomes_a_tunnel
from tests.proxy.integration.inference.test_large_calls import test_it_is_routed_by_a_model_at_its_end_and_falls_back
from tests.proxy.integration.plugins.test_smoke_bundled import test_jwt_claims_reach_the_upstream_and_rules_say_403
from tests.proxy.integration.routing.test_protection import test_concurrent_requests_with_all_protections
from tests.proxy.integration.routing.test_retries import test_a_post_is_never_sent_twice_and_idempotent_methods_are
from tests.proxy.integration.telemetry.test_access_log import test_lines_record_request_and_outcome
from tests.roleplay.integration.chat.test_live import agent, backend, test_pushed_pages_add_up_to_the_history_without_reads
from tests.roleplay.integration.rooms.conftest import node, yjs
from tests.roleplay.integration.rooms.test_regions import test_regions_converge_after_a_partition

__all__ = [
    "agent",
    "backend",
    "group",
    "node",
    "pair",
    "rig",
    "test_a_lock_passes_between_clients_of_different_agents",
    "test_a_post_is_never_sent_twice_and_idempotent_methods_are",
    "test_accepted_upgrade_becomes_a_tunnel",
    "test_concurrent_requests_with_all_protections",
    "test_gateways_link_by_identity_until_another_is_expected",
    "test_grpc_carries_identity_and_obeys_rules",
    "test_it_is_routed_by_a_model_at_its_end_and_falls_back",
    "test_jwt_claims_reach_the_upstream_and_rules_say_403",
    "test_lines_record_request_and_outcome",
    "test_non_replica_gives_the_same_responses",
    "test_one_request_at_the_upstream_for_many_clients",
    "test_pushed_pages_add_up_to_the_history_without_reads",
    "test_regions_converge_after_a_partition",
    "test_session_deduplicates_across_a_leader_kill",
    "test_watch_sees_remote_writes_and_resumes_on_another_agent",
    "test_writes_are_visible_on_every_agent",
    "yjs",
]
pytestmark = pytest.mark.slow


def differing() -> list[str]:
    """Modules whose installed copy differs from the checkout."""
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


@pytest.mark.skipif(sys.platform != "linux", reason="the native module needs Linux")
def test_the_native_module_is_on_unless_switched_off() -> None:
    assert pilotfish("version").stdout.endswith("native sockets, TLS, HTTP/2\n")
    assert "native" not in pilotfish("version", environ={"PILOTFISH_NATIVE": "0"}).stdout


def test_a_busy_connection_carries_small_and_large_bodies_over_mtls() -> None:
    with (
        Upstream(lambda request: response(request.body)) as application,
        sidecars(application.address) as (client, _),
        httpx.Client(timeout=60, trust_env=False) as http,
    ):
        assert client.event("ready")["native"] == (sys.platform == "linux")
        for size in (1, 300, 16_384, 20_000, 2_000_000) * 5:
            body = os.urandom(size)
            assert http.post(client.url, content=body).content == body


def test_a_counter_of_integers_stays_an_integer(backend):
    purse = backend.documents.document("notes", "purse")
    purse.update(Update().increment("gold", 5))
    assert repr(purse.get().value["gold"]) == "5"


def test_cells_count_and_move_a_user(tmp_path):
    with Cells(tmp_path, "eu", "us") as cells:
        cells.client("eu").persona("mira").add_message("ann/1", "ann", "moving words")
        cells.move("ann", "us")
        assert cells.holders("moving words") == {"us"}
        assert {name: cell["users"] for name, cell in cells.statuses("eu").items()} == {"eu": 0, "us": 1}


def test_objects_are_written_and_read_through_redis():
    values = {f"key{number}": number for number in range(100)}
    with RedisServer() as redis, fleet(redis, "a", "b") as agents:
        for each in agents:
            wait_until(lambda each=each: all(row["available"] for row in each.get("/status")["tiers"]), "its tiers")
        with Sidecar(agents[0].addresses["api"][0]) as first, Sidecar(agents[1].addresses["api"][0]) as second:
            first.objects.namespace("notes").put_many(values)
            reader = second.objects.namespace("notes")
            for _ in range(3):  # from Redis, and then from memory, where only some reads are timed
                assert {key: reader.get(key).value for key in values} == values
            first.objects.namespace("notes").delete_many(values)
            assert first.objects.namespace("notes").get_many(values) == {}
