"""Bursts on several features at once stay within a sidecar's memory, and fail nobody but their sender.

With `BURST_CGROUP` set to a memory cgroup, the agent runs in a new child of it, and the kernel enforces the limit.
"""

import os
import random
import re
import socket
import ssl
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from threading import Event

import httpx
import psycopg
import pytest

from loadtest.harness.memory_cgroup import memory_cgroup
from loadtest.proxy.chain import certificates
from tests.harness.access import STATE
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import Router, ShardedDatabase
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import BOUND_S

LIMIT_BYTES = 256 << 20
PLUGIN = """
import asyncio, json
from agent.hooks import Plugin
class Moderate(Plugin):
    async def on_request(self, request):
        if request.method == "POST":
            call = json.loads(await request.body(1 << 24))
            copy = json.dumps(call, ensure_ascii=False)
            await asyncio.sleep(0.2 if len(copy) > 100_000 else 0)
"""


class Client:
    """Each method sends one request, and returns whether it was served. Only a refusal that asks for a retry is allowed instead."""

    def __init__(self, agent, http):
        self._agent = agent
        self._http = http
        self._api = f"http://{agent.addresses['api'][0]}/v1"

    def _ask(self, method, url, **options):
        status = self._http.request(method, url, **options).status_code
        assert status in (200, 429, 503), url
        return status == 200

    def prompt(self, size):
        messages = [{"role": "user", "content": "🍺" + "x" * 1000}] * (size // 1000)
        return self._ask("POST", self._agent.url, json={"messages": messages}, headers={"Host": "lore-0"})

    def page(self, number, size):
        return self._ask("GET", f"{self._agent.url}/{number}/{'x' * size}", headers={"Host": f"lore-{number % 5}", "X-User": "crawler"})

    def key(self, name, size):
        return self._ask("PUT", f"{self._api}/kv/{name}", content=bytes(size)) and self._ask("GET", f"{self._api}/kv/{name}")

    def _sql(self, statement, parameters=None):
        try:
            self._agent.query(statement, parameters)
        except psycopg.errors.OutOfMemory:
            return False
        return True

    def rows(self, count):
        return self._sql("INSERT INTO scores VALUES " + ",".join(f"({number % 500},{number})" for number in range(count)))

    def parameter(self, size):
        return self._sql("SELECT length(%s::text)", ("x" * size,))


def unfinished_handshakes(stack, agent, count):
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="pilotfish").do_handshake()
    hello, (host, _, port) = outgoing.read(), agent.addresses["ingress"][0].rpartition(":")
    for _ in range(count):
        stack.enter_context(socket.create_connection((host, int(port)), BOUND_S)).sendall(hello)


def peak_bytes(pid):
    """Without mapped files, which the kernel can reclaim."""
    sizes = dict(re.findall(r"(\w+):\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text()))
    return (int(sizes["VmHWM"]) - int(sizes["RssFile"])) << 10


@pytest.fixture
def agent(tmp_path):
    with ExitStack() as stack:
        server = stack.enter_context(PostgresServer())
        database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables={"scores": {"key": "user_id"}})
        database.init("CREATE TABLE scores (user_id bigint, points int)")
        upstream = stack.enter_context(Upstream(response("x" * 20_000, headers=[("Cache-Control", "public, max-age=600")])))
        cache = {"enabled": True, "prefetch": {"visitor": "header:X-User"}}
        (tmp_path / "moderate.py").write_text(PLUGIN)
        config = {
            **STATE,
            "services": {f"lore-{at}": {"hosts": [f"lore-{at}"], "endpoints": [upstream.address], "cache": cache} for at in range(5)},
            "listen": {"ingress": "127.0.0.1:0"},
            "application": {"endpoints": [upstream.address]},
            "identity": certificates(tmp_path),
            "plugins": [{"name": "moderate", "path": str(tmp_path / "moderate.py"), "timeout": "60s", "budget": "60s"}],
            "database": database.section,
        }
        wrapper = ("env", f"PILOTFISH_MEMORY_LIMIT={LIMIT_BYTES}")
        if parent := os.environ.get("BURST_CGROUP"):
            wrapper = stack.enter_context(memory_cgroup(Path(parent), LIMIT_BYTES))
        yield stack.enter_context(Router(config, wrapper=wrapper))


@pytest.mark.slow
@pytest.mark.skipif(not Path("/proc/self/status").exists(), reason="needs Linux")
def test_mixed_bursts_fit_and_refuse_only_their_sender(agent):
    with ExitStack() as stack:
        limits = httpx.Limits(max_connections=None)
        sender, bystander = (Client(agent, stack.enter_context(httpx.Client(timeout=120, limits=limits))) for _ in range(2))
        kinds = [
            [partial(sender.prompt, 500_000)] * 100,
            [partial(sender.key, "large", 900_000)] * 60,
            [partial(sender.rows, 30_000)] * 6,
            [partial(sender.parameter, 3_000_000)] * 20,
            [partial(sender.page, number, 4000) for number in range(1000)],
        ]
        burst = [request for kind in kinds for request in kind]
        random.Random(1).shuffle(burst)
        is_over = Event()

        def ordinary_use():
            served = []
            while not served or not is_over.wait(0.1):
                served += [bystander.prompt(5000), bystander.page(0, 10), bystander.key("small", 100), bystander.rows(3)]
            return served

        unfinished_handshakes(stack, agent, 500)
        with ThreadPoolExecutor(100) as pool:
            ordinary = pool.submit(ordinary_use)
            try:
                outcomes = Counter(pool.map(lambda request: (request.func.__name__, request()), burst))
            finally:
                is_over.set()
        print(f"peak {peak_bytes(agent.pid) >> 20} MiB; {outcomes}")
        assert all(ordinary.result())
        assert peak_bytes(agent.pid) < LIMIT_BYTES
        assert all(kind[0]() for kind in kinds)
