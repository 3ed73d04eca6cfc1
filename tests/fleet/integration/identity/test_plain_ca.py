"""Every client accepts a CA from a plain `openssl req -x509`, which Python's default context rejects, and still verifies the server."""

import argparse
import asyncio
import ssl
import subprocess
from contextlib import closing

import httpx
import pytest
import uvloop

from agent.cache.redis.config import TierConfig, TierTls
from agent.cache.redis.connect import connect
from agent.cli import coordinator_client, http_client
from agent.fleet.coordinator.config import CoordinatorStore
from agent.fleet.coordinator.store.etcd import EtcdClient
from agent.fleet.discovery.client import DiscoveryClient
from agent.fleet.discovery.config import ServiceDiscovery
from agent.fleet.insights.scrape import scrape
from agent.proxy.plugins.download import download
from agent.proxy.routing.config import UpstreamTls
from agent.proxy.tls_contexts import ClientTls
from agent.roleplay.chat.memories.qdrant import tls_context
from agent.runtime.http_client import system_context
from agent.runtime.log import Logger
from pilotfish import Credentials
from tests.harness.programs import require_program
from tests.harness.wait import until

NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"


def openssl(arguments):
    subprocess.run([require_program("openssl"), "req", "-x509", *arguments.split()], check=True, capture_output=True)


@pytest.fixture(autouse=True)
def plain_ca(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("agent.fleet.coordinator.store.etcd.CONNECT_S", 60)
    openssl(f"{NEW_KEY} -subj /CN=ca -keyout ca.key -out ca.crt")
    extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    openssl(f"{NEW_KEY} -subj /CN=server -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key {extensions}")


async def is_reached(client):
    """Whether the client sends a request over TLS. The server never responds."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("tls.crt", "tls.key")
    received = []

    async def receive(reader, writer):
        received.append(await reader.read(1))
        writer.close()

    async with await asyncio.start_server(receive, "127.0.0.1", 0, ssl=context) as server:
        await asyncio.gather(client(server.sockets[0].getsockname()[1]), return_exceptions=True)
    return any(received)


async def upstream(port):
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=ClientTls(UpstreamTls(authorities="ca.crt"), "").context)
    with closing(writer):
        writer.write(b"a")
        await reader.read()


async def redis(port):
    tier = TierConfig(nodes=(f"127.0.0.1:{port}",), password="secret", tls=TierTls(authorities="ca.crt"), connect_timeout=60)
    await connect(tier, "127.0.0.1", port)


async def etcd(port):
    client = EtcdClient(CoordinatorStore(endpoints=(f"https://127.0.0.1:{port}",), authorities="ca.crt", timeout=60))
    try:
        await client.call("/v3/kv/range", {})
    finally:
        await client.close()


async def command_line(port):
    parser = argparse.ArgumentParser()
    coordinator_client.add_arguments(parser)
    options = parser.parse_args(["--coordinator", f"https://127.0.0.1:{port}", "--authorities", "ca.crt"])
    await asyncio.to_thread(coordinator_client.client(options).get, "/v1/fleet", object)


async def key_set(port):
    await download(f"https://127.0.0.1:{port}", 100, {}, "ca.crt", "")


async def sdk(port):
    await asyncio.to_thread(httpx.get, f"https://127.0.0.1:{port}", verify=Credentials(ca="ca.crt").tls(), trust_env=False, timeout=60)


async def aiohttp_with_system_cas(port):
    await download(f"https://127.0.0.1:{port}", 100, {}, "", "")


async def scrape_with_system_cas(port):
    await scrape(f"https://127.0.0.1:{port}", ())


async def discovery_with_system_cas(port):
    client = DiscoveryClient(ServiceDiscovery(server=f"https://127.0.0.1:{port}"), Logger(), lambda: None)
    running = asyncio.create_task(client.run(None, None))
    await until(lambda: client.last_error, "the end of the first attempt", 60)
    running.cancel()
    await running


async def command_line_with_system_cas(port):
    def send():
        with http_client.request(f"https://127.0.0.1:{port}", "GET", "/", None, {}, timeout_s=60):
            pass

    await asyncio.to_thread(send)


async def qdrant_with_system_cas(port):
    await asyncio.to_thread(httpx.get, f"https://127.0.0.1:{port}", verify=tls_context(), trust_env=False, timeout=60)


WITH_FILE = [upstream, redis, etcd, command_line, key_set, sdk]
WITH_SYSTEM_CAS = [
    aiohttp_with_system_cas,
    scrape_with_system_cas,
    discovery_with_system_cas,
    command_line_with_system_cas,
    qdrant_with_system_cas,
]


@pytest.fixture(params=WITH_FILE + WITH_SYSTEM_CAS)
def client(request, monkeypatch):
    if request.param in WITH_SYSTEM_CAS:
        monkeypatch.setenv("SSL_CERT_FILE", "ca.crt")
    system_context.cache_clear()
    yield request.param
    system_context.cache_clear()


def test_plain_ca_is_accepted(client):
    assert uvloop.run(is_reached(client))


def test_another_ca_of_the_same_name_is_refused(client):
    openssl(f"{NEW_KEY} -subj /CN=ca -keyout other.key -out ca.crt")
    assert not uvloop.run(is_reached(client))


def test_ca_whose_key_usage_forbids_signing_is_refused():
    openssl("-subj /CN=ca -key ca.key -out ca.crt -addext keyUsage=digitalSignature")
    assert not uvloop.run(is_reached(upstream))
