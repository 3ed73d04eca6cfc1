"""Visitors who never return cost the shared entries no hits, and `doctor` names what keeps their responses apart."""

import subprocess
import sys
import threading

import pytest

from agent.cache.eviction import NAMES
from tests.harness.agent import ROOT
from tests.harness.proxy.caching_agent import Rig, answer
from tests.harness.wait import wait_until

SIZE = 4 * 1024 * 1024
BODY = bytes(20_000)


def is_hit(client, target, *lines):
    return "; hit" in client.get(target, "web.test", *lines).header("cache-status")


@pytest.mark.slow
def test_ten_thousand_visitors_cost_the_shared_entries_no_hits():
    """The policy is LRU, which has no defence of its own."""
    with Rig({"web": {"ttl_default": "1h"}}, store={"size": SIZE, "policy": "lru"}) as rig, rig.client() as client:
        pages = [rig.script(answer("Cache-Control: public, max-age=3600", body=BODY)) for _ in range(130)]
        home = rig.script(answer(body=BODY))
        assert not any(is_hit(client, target) for target in [*pages, home])
        shared_bytes = rig.agent.get("/cache")["used_bytes"]
        for number in range(10_000):
            assert is_hit(client, home, f"Cookie: _ga={number}")
            assert not is_hit(client, home, f"Cookie: _ga={number}; visitor={number}")
        assert rig.agent.get("/cache")["used_bytes"] - shared_bytes < SIZE / 32, "few of them got a copy"

        address = "{}:{}".format(*rig.agent.admin)
        for number in range(500):
            hits = [is_hit(client, home, f"Cookie: visitor=returning-{number}") for _ in range(3)]
            assert hits[-1]
        assert all(is_hit(client, target) for target in [*pages, home])
        assert rig.agent.get("/cache")["used_bytes"] <= SIZE

        for number in range(1_000):
            is_hit(client, home, f"Cookie: visitor=late-{number}")
        command = [sys.executable, "-m", "agent", "doctor", "--admin", address]
        report = " ".join(subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout.split())
        assert "responses are kept apart by cookie visitor" in report
        assert "cache.session_cookies" in report


@pytest.mark.parametrize("policy", NAMES)
def test_a_cache_full_of_fresh_assets_keeps_users_pages(policy):
    with Rig({"web": {"ttl_default": "1h"}}, store={"size": SIZE, "policy": policy}) as rig, rig.client() as client:
        for _ in range(250):
            is_hit(client, rig.script(answer("Cache-Control: public, max-age=31536000, immutable", body=BODY)))
        home = rig.script(answer(body=BODY))
        rounds = [[is_hit(client, home, f"Cookie: session={user}") for user in range(20)] for _ in range(3)]
        assert all(rounds[-1])
        assert rig.agent.get("/cache")["used_bytes"] <= SIZE


def test_users_without_a_copy_do_not_wait_for_each_other():
    gate = threading.Event()

    def slow(request):
        assert gate.wait(20)
        return answer()

    with Rig({"web": {"ttl_default": "1h"}}, store={"size": "64KiB"}) as rig, rig.client() as client:
        rig.get(rig.script(answer()), "Cookie: session=never-returns")
        target = rig.script(answer(), slow, answer())
        rig.get(target, "Cookie: session=ann")
        assert rig.agent.get("/cache")["entries"] == 1
        client.send(f"GET {target} HTTP/1.1\r\nHost: web.test\r\nCookie: session=bob\r\n\r\n".encode())
        wait_until(lambda: rig.count(target) == 2, "Bob's request")
        assert rig.get(target, "Cookie: session=carol").status == 200
        assert rig.agent.get("/status")["in_flight"] == 1
        gate.set()
        assert client.reply().status == 200
