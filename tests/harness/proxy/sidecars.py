"""Agents with file-based SPIFFE identities."""

import contextlib
import tempfile
from pathlib import Path

from msgspec.structs import asdict

from tests.harness.agent import AgentProcess
from tests.harness.net.certificate_authority import Authority

CLIENT, SERVER = "/ns/shop/sa/web", "/ns/shop/sa/orders"
DOMAIN = "spiffe://cluster.local"


def identity(authority, folder, path, **settings):
    """An `identity` section, with its files in `folder`."""
    return {**asdict(authority.write(Path(folder), DOMAIN + path)), **settings}


@contextlib.contextmanager
def sidecars(address, authority=None, link=None, server_http=None, **service):
    """Yields a client's agent and that of the server at `address`, with strict mTLS between them. The service is called `app`.

    `address` may be a list. `link` maps the address of the server's agent to the one that the client's agent dials.
    `server_http` is the `http` section of the server's agent.
    """
    authority = authority or Authority()
    endpoints = address if isinstance(address, list) else [address]
    with tempfile.TemporaryDirectory() as folder:
        inbound = {
            "listen": {"ingress": "127.0.0.1:0"},
            "application": {"endpoints": endpoints, **service},
            "http": server_http or {},
        }
        with AgentProcess({**inbound, "identity": identity(authority, f"{folder}/server", SERVER)}) as server:
            ingress = server.addresses["ingress"][0]
            app = {"hosts": ["*"], "endpoints": [link(ingress) if link else ingress], "identity": SERVER, **service}
            outbound = {"listen": {"tcp": {"app": "127.0.0.1:0"}}, "services": {"app": app}}
            with AgentProcess({**outbound, "identity": identity(authority, f"{folder}/client", CLIENT)}) as client:
                yield client, server
