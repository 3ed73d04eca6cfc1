"""An agent that knows its upstreams, Redis and PostgreSQL by name, and the faults of the name server."""

import asyncio
import threading
from contextlib import contextmanager
from functools import partial
from itertools import count

import httpx

from tests.harness.agent import AgentProcess
from tests.harness.faults.cell import Deployment
from tests.harness.faults.http import Orders, send
from tests.harness.net.dns import NameServer
from tests.harness.net.namespace import run
from tests.harness.net.slow_link import SlowLink
from tests.harness.postgres.server import PostgresServer
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import wait_until

SLOW_S = 3.0


class DelayingNameServer(NameServer):
    delay_s = 0.0

    def datagram_received(self, data, addr):
        asyncio.get_running_loop().call_later(self.delay_s, super().datagram_received, data, addr)


class Names(Deployment):
    """Needs a mount namespace, for its own `/etc/resolv.conf`."""

    def start(self):
        self._start_name_server()
        self.orders = self.enter_context(Orders())
        redis, postgres = self.enter_context(RedisServer()), self.enter_context(PostgresServer())
        self.links = [self.enter_context(SlowLink(target)) for target in ((redis.host, redis.port), ("127.0.0.1", postgres.port))]
        hosts = {"orders.test": "127.0.0.1", "outside.test": "127.0.0.1", "redis.test": self.links[0].host, "db.test": self.links[1].host}
        self.name_server.typed = {(name, "A"): [host] for name, host in hosts.items()}
        config = {
            "egress": {"unmatched": "pass"},
            "services": {"orders": {"hosts": ["orders"], "endpoints": [f"orders.test:{self.orders.server_port}"]}},
            "api": {"listen": "127.0.0.1:0"},
            "objects": {},
            "tiers": {"l2": {"nodes": [f"redis.test:{redis.port}"]}},
            "documents": {"postgres": postgres.url().replace("127.0.0.1", "db.test")},
        }
        self.agents = {"a": self.enter_context(AgentProcess(config))}
        self._api = self.enter_context(httpx.Client(base_url=f"http://{self.agents['a'].addresses['api'][0]}/v1", trust_env=False))
        self._numbers = count()
        self._created = []

    def _start_name_server(self):
        loop = asyncio.new_event_loop()
        self.name_server = loop.run_until_complete(DelayingNameServer().start(53))
        threading.Thread(target=loop.run_forever, daemon=True).start()
        (self.folder / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        run("mount", "--bind", str(self.folder / "resolv.conf"), "/etc/resolv.conf")

    def clients(self):
        http = self.enter_context(httpx.Client(proxy=self.agents["a"].url, verify=False))
        return {
            "a service": partial(self.orders.place, http, "http://orders/"),
            "a passthrough": partial(self.orders.place, http, f"http://outside.test:{self.orders.server_port}/"),
            "a objects": partial(self._create, "objects"),
            "a documents": partial(self._create, "documents"),
        }

    def _create(self, kind, timeout_s):
        path = f"{kind}/things/{next(self._numbers)}"
        send(self._api, "PUT", path, timeout_s, json={"path": path}, headers={"If-None-Match": "*"})
        self._created.append(path)

    def verify(self):
        self.orders.verify()
        for path in self._created:
            # A read of an object misses while the tier's breaker is open.
            wait_until(lambda path=path: path in send(self._api, "GET", path, 30, allow=(404,)).text, path)

    @contextmanager
    def name_server_with(self, **changes):
        """The connections to Redis and PostgreSQL are also reset, so that the agent needs their addresses."""
        before = {name: getattr(self.name_server, name) for name in changes}
        vars(self.name_server).update(changes)
        for link in self.links:
            link.cut()
        yield
        vars(self.name_server).update(before)


def slow(deployment):
    return deployment.name_server_with(delay_s=SLOW_S)


def hung(deployment):
    return deployment.name_server_with(delay_s=3600.0)


def empty(deployment):
    """As CoreDNS answers until it has read the cluster."""
    return deployment.name_server_with(failing=True)
