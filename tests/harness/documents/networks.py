"""The network between document agents, their servers and their users: plain, or under strict mTLS.

Agents reach each other directly in both, because the chart excludes those ports from mTLS and encrypts them with the fleet's keys.
"""

from contextlib import ExitStack

from tests.across.compat.builds import Agent
from tests.harness.agent import AgentProcess
from tests.harness.kubernetes.mesh import Mesh
from tests.harness.net.addresses import loopback_address
from tests.harness.net.slow_link import SlowLink


class PlainNetwork(ExitStack):
    def agent(self, name, config, **options):
        """An agent that has not been started."""
        return AgentProcess(config, **options)

    def serve(self, account, port):
        """The host at which agents reach a server that listens on 127.0.0.1."""
        return "127.0.0.1"

    def link(self, account, host, port):
        """A link that a test can break, to a host from `serve`."""
        return self.enter_context(SlowLink((host, port)))

    def postgres_url(self, server, database="postgres"):
        return server.url(database).replace("127.0.0.1", self.serve("postgres", server.port))


class BesideRelease(PlainNetwork):
    """The agents named in `released` run an earlier build, as in the middle of an upgrade."""

    def __init__(self, build, released):
        super().__init__()
        self._build = build
        self._released = released

    def agent(self, name, config, **options):
        return Agent(self._build, config, **options) if name in self._released else super().agent(name, config, **options)


class StrictMtls(PlainNetwork):
    """Agents get their identities from a real issuer, and each server is behind a sidecar that resets plaintext."""

    def __init__(self, folder):
        super().__init__()
        self._folder = folder / "mesh"

    def __enter__(self):
        self._folder.mkdir()
        self._mesh = self.enter_context(Mesh(self._folder))
        return self

    def agent(self, name, config, *, expose=(), **options):
        return AgentProcess(self._mesh.agent_config(name, config, expose=list(expose)), **options)

    def serve(self, account, port):
        host = loopback_address()
        self._mesh.register(account, host)
        self._mesh.start(account, {}, expose=[f"{host}:{port}"])
        return host

    def link(self, account, host, port):
        link = super().link(account, host, port)
        self._mesh.register(account, link.host)
        return link

    def gateway(self, targets):
        """Starts a sidecar for users. Returns, by account, its address that relays over mTLS to that account's target."""
        addresses = {account: f"{loopback_address()}:{target.partition(':')[2]}" for account, target in targets.items()}
        services = {account: {"endpoints": [target], "identity": f"/ns/shop/sa/{account}"} for account, target in targets.items()}
        self._mesh.start("gateway", {"listen": {"tcp": addresses}, "services": services})
        return addresses
