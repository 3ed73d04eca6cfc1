"""List and watch against a mock API server."""

import asyncio
import contextlib

import pytest

from agent.fleet.injector.discovery.objects import Service
from agent.fleet.kubernetes.client import Kubernetes
from agent.fleet.kubernetes.reflector import PAGE_SIZE, Reflector
from agent.runtime.log import Logger
from tests.harness.kubernetes.watch_api import WatchApi
from tests.harness.wait import wait_until


@pytest.fixture
def api():
    with WatchApi() as api:
        yield api


@contextlib.contextmanager
def mirrored(api, optional=False):
    client = Kubernetes(api.url, "/dev/null")
    reflector = Reflector(client, "/api/v1/services", Service, Logger(), optional=optional)

    async def start():
        return asyncio.create_task(reflector.run())

    async def stop():
        assert task.cancel(), task.exception()
        await asyncio.wait([task])
        await client.close()

    task = api.run(start())
    try:
        wait_until(lambda: reflector.synced, "the first list")
        yield reflector
    finally:
        api.run(stop())


def holds(reflector, *names):
    wait_until(lambda: set(reflector.items) == {("shop", name) for name in names}, f"exactly {names}")


def test_list_resumes_its_page_after_retry_after(api):
    for index in range(PAGE_SIZE + 1):
        api.put("services", f"s{index}", spec={})
    api.failures["services"] = [None, 429]
    with mirrored(api) as reflector:
        assert len(reflector.items) == PAGE_SIZE + 1
    (_, throttled, at), (_, retried, retried_at) = api.requests[1:3]
    assert retried == throttled and "continue" in retried
    assert retried_at - at > 0.99


def test_expired_page_token_restarts_the_list(api):
    for index in range(PAGE_SIZE + 1):
        api.put("services", f"s{index}", spec={})
    api.failures["services"] = [None, 410]
    with mirrored(api) as reflector:
        assert len(reflector.items) == PAGE_SIZE + 1
    assert "continue" not in api.requests[2][1]


def test_throttled_watch_waits_and_resumes_without_a_list(api):
    api.failures["services"] = [None, 429]
    with mirrored(api) as reflector:
        api.put("services", "a", spec={})
        holds(reflector, "a")
    assert ["watch" in query for _, query, _ in api.requests] == [False, True, True]
    assert api.requests[2][2] - api.requests[1][2] > 0.99


def test_compaction_relists_and_finds_missed_deletions(api):
    with mirrored(api) as reflector:
        api.put("services", "a", spec={})
        api.put("services", "b", spec={})
        holds(reflector, "a", "b")
        api.delete("services", "a", compact=True)
        holds(reflector, "b")


def test_collection_installed_later_is_picked_up(api):
    api.failures["services"] = [404]
    with mirrored(api, optional=True) as reflector:
        api.put("services", "a", spec={})
        holds(reflector, "a")


def test_404_does_not_empty_a_built_in_collection(api):
    with mirrored(api) as reflector:
        api.put("services", "a", spec={})
        holds(reflector, "a")
        api.failures["services"] = [404] * 100
        api.drop_watches()
        wait_until(reflector.stale_for, "the failure")
        assert list(reflector.items) == [("shop", "a")]


def test_malformed_and_large_objects_do_not_stop_the_watch(api):
    with mirrored(api) as reflector:
        api.put("services", "malformed", spec={"ports": 7})
        api.put("services", "large", {"annotations": {"manifest": "x" * 1_000_000}}, spec={})
        holds(reflector, "large")
        assert reflector.items["shop", "large"].metadata.annotations == {}
