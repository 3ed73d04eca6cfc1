"""A rollout of an exclusive service, while some of its agents still run the last release."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from time import monotonic

import pytest

from tests.across.compat.builds import CURRENT, Agent
from tests.harness.coordinator.processes import ask, with_ports
from tests.harness.coordinator.room_work import Work, overlaps
from tests.harness.net.addresses import loopback_address
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
STABLE = {"set": "carts", "key": ["path:/carts/{key}"]}
CANARY = {**STABLE, "set": "carts-2"}
CARTS = [f"user{number}" for number in range(8)]
PLAN = {"to": "carts-2", "steps": [0.5, 1], "window": "500ms", "step_for": "1h", "slow": "1m"}


@pytest.mark.parametrize("outdated", ["stable", "canary"])
def test_callers_of_both_releases_follow_the_slices(release, outdated):
    writes, stopped = [], threading.Event()

    def serve(name, request):
        started = monotonic()
        stopped.wait(0.1)  # the time that a write takes
        writes.append(Work(name, request.target, started, monotonic()))
        return response(body=name.encode())

    with ExitStack() as stack:
        head = stack.enter_context(Agent(CURRENT, {"coordinator": with_ports({"agents": {"heartbeat": "2s"}})}, "coordinator"))
        control = {"coordinators": head.addresses["agents"], "interval": "500ms", "security": {"plaintext": True}}

        def call(method, path, body=None):
            wait_until(lambda: ask(head, method, path, body)[0] == 200, f"{method} {path}", interval_s=0.1)

        for name, shards in (("stable", STABLE), ("canary", CANARY)):
            call("PUT", f"/v1/shards/{shards['set']}/policy", {"mode": "exclusive", "hold": "60s"})
            server = stack.enter_context(Upstream(lambda request, name=name: serve(name, request)))
            config = {"agent": {"id": name}, "control": control, "listen": {"ingress": f"{loopback_address()}:0"}}
            config["application"] = {"endpoints": [server.address], "shards": shards}
            pod = stack.enter_context(Agent(release if name == outdated else CURRENT, config))
            wait_until(lambda pod=pod: pod.metric("pilotfish_shards_owned_share") > 0, f"{name} to own shards")
        services = {"carts": {"hosts": ["carts"], "shards": STABLE}, "carts-2": {"shards": CANARY}}
        callers = [
            stack.enter_context(Agent(build, {"agent": {"id": name}, "control": control, "services": services}))
            for name, build in (("old-caller", release), ("new-caller", CURRENT))
        ]

        def post(caller, cart):
            with RawClient(caller.egress) as client:
                reply = client.send(f"POST /carts/{cart} HTTP/1.1\r\nHost: carts\r\nContent-Length: 0\r\n\r\n".encode()).reply()
            assert reply.status == 200, reply.body
            return reply.body.decode()

        def keep_writing(caller, cart):
            while not stopped.is_set():
                post(caller, cart)

        def wait_for_versions(*names):
            wait_until(lambda: all({post(caller, cart) for cart in CARTS} == set(names) for caller in callers), f"{names} to serve")

        executor = stack.enter_context(ThreadPoolExecutor(2 * len(CARTS)))
        stack.callback(stopped.set)
        writers = [executor.submit(keep_writing, caller, cart) for caller in callers for cart in CARTS]
        call("PUT", "/v1/rollouts/carts", PLAN)
        wait_for_versions("stable", "canary")
        call("POST", "/v1/rollouts/carts/next")
        wait_for_versions("canary")
        call("POST", "/v1/rollouts/carts/back")
        wait_for_versions("stable")
        stopped.set()
        assert [writer.result() for writer in writers] == [None] * len(writers)
    assert list(overlaps(writes)) == []
