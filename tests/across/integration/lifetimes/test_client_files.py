"""Long-lived HTTPS clients use renewed certificates and CAs without a restart."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import confluent_kafka
import pytest

from agent.documents.destinations.config import Destination
from agent.documents.destinations.http import HttpClient
from agent.documents.destinations.interfaces import ACCEPTED, Message
from agent.documents.destinations.kafka import KafkaSink
from agent.fleet.coordinator.config import CoordinatorStore
from agent.fleet.coordinator.store.etcd import EtcdClient
from agent.fleet.kubernetes.client import Kubernetes
from agent.proxy.otlp.exporter import Exporter, TracingConfig
from agent.runtime.log import Logger
from pilotfish import AsyncSidecar, Credentials
from tests.harness.net.renewing_server import RenewingServer
from tests.harness.wait import until

EVENT = Message("1", "document.changed", "notes/a", b"{}")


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


def test_the_kubernetes_client_sends_the_renewed_token(tmp_path):
    async def work(server):
        request, close = kubernetes(server.url, *server.files)
        for token in ("first", "renewed"):
            (tmp_path / "token").write_text(token)
            await request()
            assert server.authorization == f"Bearer {token}"
        await close()

    with RenewingServer(tmp_path, mutual=False) as server:
        asyncio.run(work(server))


@pytest.mark.slow
def test_kafka_trusts_a_renewed_ca(tmp_path):
    """The mock cluster has no TLS, so this server only completes the handshake."""

    async def work(server):
        sink = KafkaSink(Destination(url=f"kafka://127.0.0.1:{server.server_port}/changes", ca_file=server.files.certificate))
        for count in (1, 2):
            server.renew()
            sending = asyncio.create_task(sink.send(EVENT))
            await until(lambda count=count: len(server.trusted) == count, "a handshake")
            sending.cancel()
        await sink.close()

    with RenewingServer(tmp_path, mutual=False) as server:
        asyncio.run(work(server))


@pytest.mark.slow
def test_kafka_delivers_the_messages_in_flight_when_its_ca_is_renewed(tmp_path):
    cluster = confluent_kafka.Producer({"test.mock.num.brokers": 1})
    (broker,) = cluster.list_topics("changes", timeout=60).brokers.values()
    ca_file = tmp_path / "ca.pem"
    options = {"security.protocol": "plaintext", "linger.ms": "500"}

    async def work():
        sink = KafkaSink(Destination(url=f"kafka://{broker.host}:{broker.port}/changes", ca_file=str(ca_file), kafka_options=options))
        assert await sink.send(EVENT) == ACCEPTED
        old = sink._producers[False]
        in_flight = asyncio.create_task(sink.send(EVENT))
        await asyncio.sleep(0)
        ca_file.write_text("renewed")
        assert await sink.send(EVENT) == await asyncio.wait_for(in_flight, 60) == ACCEPTED
        await until(lambda: not old.thread.is_alive(), "the old producer to stop")
        await sink.close()

    asyncio.run(work())
