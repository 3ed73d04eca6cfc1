"""A service that is sharded by its signed-in user has pods of the last release and of this one."""

from contextlib import ExitStack

import httpx
import pytest

from tests.across.compat.builds import CURRENT, Agent
from tests.harness.coordinator.processes import ask, with_ports
from tests.harness.coordinator.signed_in import BY_USER, USERS, plugins, signed_in
from tests.harness.net.addresses import loopback_address
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("mode", ["affinity", "exclusive"])
def test_no_request_fails_or_skips_auth_during_an_upgrade(release, mode, tmp_path):
    with ExitStack() as stack:
        head = stack.enter_context(Agent(CURRENT, {"coordinator": with_ports({"agents": {"heartbeat": "2s"}})}, "coordinator"))
        control = {"coordinators": head.addresses["agents"], "interval": "500ms", "security": {"plaintext": True}}
        wait_until(lambda: ask(head, "PUT", "/v1/shards/chat/policy", {"mode": mode, "hold": "60s"})[0] == 200, "the policy")
        client = stack.enter_context(httpx.Client(trust_env=False, timeout=60))

        def start_pod(name, build):
            server = stack.enter_context(Upstream(lambda seen: response(f"{name} {seen.header('x-user')} {seen.body.decode()}")))
            config = {"agent": {"id": name}, "control": control, "listen": {"ingress": f"{loopback_address()}:0"}}
            application = {"endpoints": [server.address], "shards": BY_USER}
            pod = stack.enter_context(Agent(build, {**config, "application": application, "plugins": plugins(tmp_path)}))
            wait_until(lambda: pod.metric("pilotfish_shards_owned_share", set="chat") > 0, f"{name} to own shards")
            return pod

        def serving_pod(pod, user, body):
            url = f"http://{pod.addresses['ingress'][0]}/"
            assert client.post(url, headers={"X-User": user}).status_code == 401
            reply = client.post(url, headers=signed_in(user) | {"Content-Type": "text/plain"}, content=body)
            name, _, rest = reply.text.partition(" ")
            assert (reply.status_code, rest) == (200, f"{user} hello?!" if body else f"{user} ")
            assert reply.headers.get_list("x-mark") == [f"seen application {user}"]
            return name

        old, new = start_pod("old", release), start_pod("new", CURRENT)
        assert {serving_pod(new, user, "hello") for user in USERS} == ({"new"} if mode == "affinity" else {"old", "new"})
        assert {serving_pod(old, user, "") for user in USERS} == ({"old"} if mode == "affinity" else {"old", "new"})
        newer = start_pod("newer", CURRENT)
        old.stop()

        def have_one_owner():
            return all(serving_pod(new, user, "hello") == serving_pod(newer, user, "hello") for user in USERS)

        wait_until(have_one_owner, "each user to have one owner")
