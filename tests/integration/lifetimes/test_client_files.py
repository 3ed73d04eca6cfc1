"""Long-lived HTTPS clients use renewed certificates and CAs without a restart."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from agent.coordinator.config import CoordinatorStore
from agent.coordinator.store.etcd_client import EtcdClient
from agent.runtime.destinations.http import HttpClient
from agent.runtime.kubernetes import Kubernetes
from agent.runtime.log import Logger
from agent.runtime.otlp.exporter import Exporter, TracingConfig
from pilotfish import AsyncSidecar, Credentials
from tests.harness.net.renewing_server import RenewingServer


def etcd(url, certificate, key):
    client = EtcdClient(CoordinatorStore(endpoints=(url,), authorities=certificate, certificate=certificate, key=key, timeout=60))
    return lambda: client.call("/", {}), client.close


def sdk(url, certificate, key):
    client = AsyncSidecar(url, url, timeout_s=30, credentials=Credentials(ca=certificate, cert=certificate, key=key))
    return client.agent_status, client.close


def kubernetes(url, certificate, key):
    token = Path(key).with_name("token")
    token.write_text("secret")
    client = Kubernetes(url, str(token), certificate)
    return lambda: client.ask("GET", "/"), client.close


def webhook(url, certificate, key):
    client = HttpClient(certificate)

    async def request():
        async with client.request("POST", url, b"", {}) as response:
            return await response.json()

    return request, client.close


def tracing(url, certificate, key):
    exporter = Exporter(TracingConfig(endpoint=url, authorities=certificate), [], ("", "", ""), Logger("error"))
    return lambda: exporter._post(b""), exporter.stop


@pytest.mark.parametrize("connect", [etcd, sdk, kubernetes, webhook, tracing])
def test_clients_follow_renewed_files(tmp_path, connect):
    async def work(server):
        async with AsyncExitStack() as stack:
            request, close = connect(server.url, *server.files)
            stack.push_async_callback(close)
            response = await request()
            await asyncio.to_thread(Path(server.files.certificate).write_text, "half written")
            assert await request() == response
            server.renew()
            assert await request() == response

    with RenewingServer(tmp_path, mutual=connect in (etcd, sdk)) as server:
        asyncio.run(work(server))
