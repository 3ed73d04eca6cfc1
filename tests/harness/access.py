"""A single-member agent with replicated state, and requests with tokens."""

import hashlib
import json

from agent.cli import http_client
from pilotfish import Credentials, Sidecar

STATE = {
    "cluster": {"bind": "127.0.0.1:0", "plaintext": True},
    "consensus": {"bind": "127.0.0.1:0", "memory": True, "voters": 1, "bootstrap": ["test-1"]},
    "api": {"listen": "127.0.0.1:0", "timeout": "60s"},
}


def token(name, role="agent", secret="", **more):
    """A token entry whose secret defaults to its name."""
    return {"name": name, "role": role, "sha256": hashlib.sha256((secret or name).encode()).hexdigest(), **more}


def send(agent, secret, line, body=None, headers=None):
    """The status and body of a request such as `GET /status`, sent to the listener that serves the path."""
    method, target = line.split()
    address = agent.addresses["api"][0] if target.startswith("/v1/") else agent.addresses["admin"]
    headers = {"Content-Type": "application/json", **(headers or {}), **({"Authorization": f"Bearer {secret}"} if secret else {})}
    with http_client.request(address, method, target, None if body is None else json.dumps(body), headers, timeout_s=60) as response:
        return response.status, response.read()


def sdk(agent, secret="", **more):
    return Sidecar(agent.addresses["api"][0], agent.addresses["admin"], timeout_s=60, credentials=Credentials(token=secret, **more))
