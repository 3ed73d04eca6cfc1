"""A cache at the caller does not bypass `auth` at the server."""

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response


def page(request):
    return response(request.header("x-user") or "nobody", headers=[("Cache-Control", "max-age=60"), ("Vary", "Accept")])


def server_config(upstream, **settings):
    keys = {user: f"{user}-0123456789abcdef" for user in ("ann", "bob")}
    auth = {"api_keys": {"keys": keys, "cookie": "key", "identity_header": "X-User"}, "exempt": [{"paths": ["/logo"]}], **settings}
    return {
        "plugins": [{"name": "auth", "config": auth}],
        "listen": {"ingress": "127.0.0.1:0"},
        "application": {"endpoints": [upstream.address]},
    }


def caller_config(server):
    return {"services": {"web": {"hosts": ["*"], "endpoints": [server.addresses["ingress"][0]], "cache": {"enabled": True}}}}


@pytest.mark.parametrize("credential", ["X-Api-Key: {}-0123456789abcdef", "Cookie: key={}-0123456789abcdef"])
def test_the_callers_cache_keeps_users_apart(credential):
    with (
        Upstream(page) as upstream,
        AgentProcess(server_config(upstream)) as server,
        AgentProcess(caller_config(server)) as caller,
        RawClient(caller.egress) as client,
    ):
        for user in ("ann", "bob"):
            assert client.get("/me", "web", credential.format(user)).body == user.encode()
        assert client.get("/me", "web").status == 401
        again = client.get("/me", "web", credential.format("ann"))
        assert again.body == b"ann"
        assert "hit" in again.header("cache-status")
        assert client.get("/logo", "web").header("vary") == "Accept"


def test_shared_responses_get_no_vary():
    with (
        Upstream(page) as upstream,
        AgentProcess(server_config(upstream, cache="shared")) as server,
        AgentProcess(caller_config(server)) as caller,
        RawClient(caller.egress) as client,
    ):
        assert client.get("/me", "web", "X-Api-Key: ann-0123456789abcdef").header("vary") == "Accept"
