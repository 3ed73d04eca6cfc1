"""Servers and agents, started on first use and shared by the package."""

import contextlib
import functools
import os

import pytest

from tests.harness.agent import AgentProcess
from tests.proxy.transparency.servers import HTTP_SERVERS

pytest.register_assert_rewrite("tests.proxy.transparency.topology")


@pytest.fixture(autouse=True)
def no_ambient_proxy(monkeypatch):
    for name in list(os.environ):
        if name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)


@pytest.fixture(scope="package")
def client_agent():
    """The client's sidecar, which passes all traffic through."""
    with AgentProcess({"agent": {"id": "client"}, "egress": {"unmatched": "pass"}}) as agent:
        yield agent


@pytest.fixture(scope="package")
def deployments(client_agent):
    """A function from a server's name to its `Deployment`."""
    from tests.proxy.transparency.topology import deploy

    with contextlib.ExitStack() as stack:
        yield functools.cache(lambda server: stack.enter_context(deploy(server, client_agent.url)))


@pytest.fixture(params=HTTP_SERVERS)
def deployment(request, deployments):
    return deployments(request.param)
