"""Two agents that cache objects in Redis, and its faults."""

import time
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count

import httpx

from tests.harness.agent import AgentProcess
from tests.harness.faults.cell import Deployment
from tests.harness.faults.http import send
from tests.harness.faults.injection import delayed, paused, refusing, stalled
from tests.harness.net.slow_link import SlowLink
from tests.harness.objects.staleness import invented_reads
from tests.harness.redis.servers import GROUP, RedisSentinel, RedisServer
from tests.harness.wait import wait_until
from tests.simulators.history.operation import Recorder

AGENTS = ("a", "b")
SENTINEL_DOWN_AFTER_MS = 5000
"""Redis's default is 30 s. This is the value in its guide to Sentinel."""


class Objects(Deployment):
    """`plain` clients write their own key and read the other's. `conditional` clients create keys, which only Redis can decide."""

    may_forget = False
    """Redis has lost data, which a cache may."""

    def start_agents(self, tier_of):
        self.agents = {}
        for name in AGENTS:
            config = {"agent": {"id": name}, "api": {"listen": "127.0.0.1:0"}, "objects": {}, "tiers": {"l2": tier_of(name)}}
            self.agents[name] = self.enter_context(AgentProcess(config))
        self._http = self.enter_context(httpx.Client(trust_env=False, verify=False))
        self._recorder = Recorder(time.monotonic)
        self._numbers = count()
        self._latest = {}
        self._created = []

    def clients(self):
        kinds = {"plain": self._write_and_read, "conditional": self._create}
        return {f"{agent} {kind}": partial(request, agent) for agent in AGENTS for kind, request in kinds.items()}

    def _url(self, agent, key):
        return f"http://{self.agents[agent].addresses['api'][0]}/v1/objects/things/{key}"

    def _get(self, agent, key, timeout_s=30):
        response = send(self._http, "GET", self._url(agent, key), timeout_s, allow=(404,))
        return response.text if response.is_success else None

    def _write_and_read(self, agent, timeout_s):
        value = str(next(self._numbers))
        write = self._recorder.begin(agent, "put", agent, value)
        send(self._http, "PUT", self._url(agent, agent), timeout_s, content=value)
        self._recorder.ok(write, int(value))
        self._latest[agent] = value
        (other,) = set(AGENTS) - {agent}
        read = self._recorder.begin(agent, "get", other)
        found = self._get(agent, other, timeout_s)
        self._recorder.ok(read, None if found is None else (int(found), found))

    def _create(self, agent, timeout_s):
        key = f"created-{next(self._numbers)}"
        send(self._http, "PUT", self._url(agent, key), timeout_s, content=key, headers={"If-None-Match": "*"})
        self._created.append(key)

    def verify(self):
        assert not invented_reads(self._recorder.operations)
        for agent in AGENTS:
            wait_until(lambda agent=agent: {key: self._get(agent, key) for key in AGENTS} == self._latest, "the latest values")
            for key in self._created:
                expected = (key, None) if self.may_forget else (key,)
                # A read misses while the tier's breaker is open.
                wait_until(lambda agent=agent, key=key, expected=expected: self._get(agent, key) in expected, f"{key} at {agent}")


class OneServer(Objects):
    def start(self):
        self.password_file = self.folder / "password"
        self.password_file.write_text("first")
        self.server = self.enter_context(RedisServer(password="first"))
        self.links = {name: self.enter_context(SlowLink((self.server.host, self.server.port))) for name in AGENTS}
        self.start_agents(lambda name: {"nodes": [self.links[name].address], "password_file": str(self.password_file)})


class WithSentinels(Objects):
    may_forget = True

    def start(self):
        self.servers = self.enter_context(RedisSentinel())
        for sentinel in self.servers.sentinels:
            sentinel.cli("SENTINEL", "SET", GROUP, "down-after-milliseconds", SENTINEL_DOWN_AFTER_MS)
        self.start_agents(lambda name: {"mode": "sentinel", "nodes": self.servers.addresses, "master": GROUP})
        self.until_the_end = self.enter_context(ExitStack())


def slow(deployment):
    return delayed(0.5, *deployment.links.values())


def hung(deployment):
    return stalled(*deployment.links.values())


@contextmanager
def hung_primary(deployment):
    deployment.until_the_end.enter_context(paused(deployment.servers.primary.pid))
    yield


def refuses_one_agent(deployment):
    return refusing(deployment.links["a"])


@contextmanager
def empty(deployment):
    deployment.may_forget = True
    deployment.server.restart()
    yield


@contextmanager
def password_rotated(deployment):
    server = deployment.server
    server.cli("CONFIG", "SET", "requirepass", "second")
    server.password = "second"
    server.cli("CLIENT", "KILL", "TYPE", "normal")
    time.sleep(1.0)  # the file is updated late, so the agents are refused first
    deployment.password_file.write_text("second")
    yield
