"""NTLM and Negotiate, which authenticate a connection instead of a request."""

import httpx
import pytest

from tests.harness.proxy.http2 import Peer
from tests.harness.proxy.sidecars import sidecars
from tests.proxy.transparency.clients import httpx_client, script
from tests.proxy.transparency.servers import serve
from tests.proxy.transparency.topology import Path, concurrently

pytestmark = pytest.mark.xdist_group("transparency")

LOGIN = script(login=True)


def visit(client, credentials=None):
    response = client.get("/", headers=LOGIN | ({"Authorization": credentials} if credentials else {}))
    return response.text or response.status_code


def log_in(path, user, scheme="NTLM"):
    """What a user sees during the login and after it, and what a stranger sees meanwhile."""
    with httpx_client(path) as client, httpx_client(path) as stranger:
        return [visit(client, f"{scheme} hello"), visit(client, f"{scheme} {user}"), visit(stranger), visit(client), visit(stranger)]


@pytest.mark.parametrize("scheme", ["NTLM", "Negotiate"])
def test_login_belongs_to_one_client(deployments, scheme):
    users = [f"user{number}" for number in range(4)]

    def scenario(path):
        seen = concurrently(lambda user: log_in(path, user, scheme), users)
        with httpx_client(path) as late:
            return seen, visit(late)

    assert deployments("node").compare(scenario) == ([[401, user, 401, user, 401] for user in users], 401)


def test_http2_login_does_not_reach_other_clients(deployments):
    path = deployments("node").paths[-1]
    host, port = path.address.split(":")
    login = [("x-script", LOGIN["X-Script"])]
    with Peer.connect((host, int(port))) as alice, Peer.connect((host, int(port))) as stranger:
        assert alice.fetch("app", headers=[*login, ("authorization", "NTLM hello")])[0] == 401
        assert alice.fetch("app", headers=[*login, ("authorization", "NTLM alice")])[2] == b"alice"
        assert stranger.fetch("app", headers=login)[0] == 401
        assert alice.fetch("app", headers=login)[2] == b"alice"


def test_login_stays_with_one_endpoint_and_out_of_the_cache():
    with serve("node") as first, serve("node") as second, sidecars([first, second], cache={"enabled": True}) as (client, _):
        path = Path("mtls", client.addresses["egress"][0])
        for user in ("alice", "bob", "carol", "dave"):
            assert log_in(path, user) == [401, user, 401, user, 401]
        assert httpx.get(path.url, headers=LOGIN).status_code == 401
