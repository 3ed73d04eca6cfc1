"""The paths from a client to a server, and the comparison of their outcomes."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from tests.harness.agent import AgentProcess
from tests.harness.proxy.sidecars import sidecars
from tests.proxy.transparency.servers import serve


@dataclass(frozen=True)
class Path:
    name: str
    address: str
    """The host:port that the client requests."""
    proxy: str | None = None
    """The client's HTTP proxy, if any."""

    @property
    def url(self):
        return f"http://{self.address}"


@dataclass(frozen=True)
class Deployment:
    paths: list[Path]
    """The direct path comes first."""

    def compare(self, scenario):
        """Run `scenario(path)` on all paths at once and require equal outcomes. Returns the direct one, for the test to check."""
        direct, *proxied = concurrently(scenario, self.paths)
        for path, outcome in zip(self.paths[1:], proxied, strict=True):
            assert outcome == direct, f"{path.name} differs from direct"
        return direct


def concurrently(function, items):
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(function, items))


@contextlib.contextmanager
def deploy(server, proxy, **service_settings):
    """Start a server and its agent. `proxy` is the URL of an agent that passes unmatched traffic."""
    with serve(server) as address, deploy_at(address, proxy, **service_settings) as deployment:
        yield deployment


@contextlib.contextmanager
def deploy_at(address, proxy, **service_settings):
    """Start the agent of a running server."""
    service = {"endpoints": [address], **service_settings}
    config = {"listen": {"ingress": "127.0.0.1:0"}, "application": service, "services": {"app": {"hosts": ["*"], **service}}}
    with AgentProcess(config) as agent, sidecars(address, **service_settings) as (mtls, _):
        ingress = agent.addresses["ingress"][0]
        yield Deployment(
            [
                Path("direct", address),
                Path("passthrough", address, proxy),
                Path("service", agent.addresses["egress"][0]),
                Path("ingress", ingress),
                Path("passthrough+ingress", ingress, proxy),
                Path("mtls", mtls.addresses["egress"][0]),
            ]
        )
