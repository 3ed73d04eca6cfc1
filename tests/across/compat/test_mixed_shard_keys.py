"""The last release's pods are replaced, and put back, while a key with an escape is written."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from time import monotonic

import pytest

from tests.across.compat.builds import CURRENT, Agent
from tests.harness.coordinator.processes import ask, with_ports
from tests.harness.net.addresses import loopback_address
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
SHARDS = {"set": "carts", "key": ["path:/carts/{key}"]}
CARTS = [f"user{number}%40example.com" for number in range(8)]


def test_no_key_has_two_owners_during_an_upgrade_or_a_rollback(release):
    writes, stopped = [], threading.Event()

    def serve(name, request):
        started = monotonic()
        stopped.wait(0.1)  # the time that a write takes
        writes.append((request.target, name, started, monotonic()))
        return response(body=name.encode())

    with ExitStack() as stack:
        head = stack.enter_context(Agent(CURRENT, {"coordinator": with_ports({"agents": {"heartbeat": "2s"}})}, "coordinator"))
        control = {"coordinators": head.addresses["agents"], "interval": "500ms", "security": {"plaintext": True}}
        wait_until(lambda: ask(head, "PUT", "/v1/shards/carts/policy", {"mode": "exclusive", "hold": "60s"})[0] == 200, "the policy")

        def start_pod(name, build):
            server = stack.enter_context(Upstream(lambda request: serve(name, request)))
            config = {"agent": {"id": name}, "control": control, "listen": {"ingress": f"{loopback_address()}:0"}}
            pod = stack.enter_context(Agent(build, {**config, "application": {"endpoints": [server.address], "shards": SHARDS}}))
            wait_until(lambda: pod.metric("pilotfish_shards_owned_share", set="carts") > 0, f"{name} to own shards")
            return pod

        def post(caller, cart):
            with RawClient(caller.egress) as client:
                reply = client.send(f"POST /carts/{cart} HTTP/1.1\r\nHost: carts\r\nContent-Length: 0\r\n\r\n".encode()).reply()
            assert reply.status == 200, reply.body
            return reply.body

        def keep_writing(caller, cart):
            while not stopped.is_set():
                post(caller, cart)

        def has_one_owner():
            return all(len({post(caller, one) for one in (cart, cart.replace("%40", "@"))}) == 1 for caller in callers for cart in CARTS)

        old = start_pod("old", release)
        services = {"carts": {"hosts": ["carts"], "shards": SHARDS}}
        callers = [
            stack.enter_context(Agent(build, {"agent": {"id": name}, "control": control, "services": services}))
            for name, build in (("old-caller", release), ("new-caller", CURRENT))
        ]
        executor = stack.enter_context(ThreadPoolExecutor(2 * len(CARTS)))
        stack.callback(stopped.set)
        writers = [executor.submit(keep_writing, caller, cart) for caller in callers for cart in CARTS]
        start_pod("new-1", CURRENT)
        start_pod("new-2", CURRENT)
        old.stop()
        wait_until(has_one_owner, "both spellings to have one owner")
        start_pod("old-again", release)
        count = len(writes)
        wait_until(lambda: len(writes) > count + 50, "writes after the rollback")
        stopped.set()
        assert [writer.result() for writer in writers] == [None] * len(writers)

    for target, name, started, ended in writes:
        overlapping = {other for same, other, begins, ends in writes if same == target and begins < ended and started < ends}
        assert overlapping == {name}, target
