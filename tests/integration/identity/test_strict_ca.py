"""Python 3.13 rejects a CA without key usage. Every client's error names the fix, and the fix works."""

import argparse
import asyncio
import re
import ssl
import subprocess

import pytest
import uvloop

from agent.cli import coordinator_client
from agent.coordinator.config import CoordinatorStore
from agent.coordinator.store.etcd_client import EtcdClient
from agent.core.routing.config import UpstreamTls
from agent.runtime.redis.config import TierConfig, TierTls
from agent.runtime.redis.connect import connect
from agent.runtime.tls.contexts import ClientTls
from pilotfish import AsyncSidecar, Credentials, SidecarError
from tests.harness.budget import sampled
from tests.harness.programs import require_program

FIX = "-addext keyUsage=critical,keyCertSign,cRLSign"
NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"


def openssl(arguments):
    subprocess.run([require_program("openssl"), "req", "-x509", *arguments.split()], check=True, capture_output=True)


@pytest.fixture(autouse=True)
def plain_ca(tmp_path, monkeypatch):
    """Also gives older Pythons the default of 3.13."""
    create = ssl.create_default_context

    def create_strict(**options):
        context = create(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", create_strict)
    monkeypatch.chdir(tmp_path)
    openssl(f"{NEW_KEY} -subj /CN=ca -keyout ca.key -out ca.crt")
    extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    openssl(f"{NEW_KEY} -subj /CN=server -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key {extensions}")


async def against_server(client):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("tls.crt", "tls.key")
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context) as server:
        return await client(server.sockets[0].getsockname()[1])


async def upstream(port):
    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=ClientTls(UpstreamTls(authorities="ca.crt"), "").context)
    certificate = writer.get_extra_info("peercert")
    writer.close()
    return certificate


async def redis(port):
    await connect(TierConfig(nodes=(f"127.0.0.1:{port}",), tls=TierTls(authorities="ca.crt"), connect_timeout=60), "127.0.0.1", port)


async def etcd(port, user=""):
    client = EtcdClient(CoordinatorStore(endpoints=(f"https://127.0.0.1:{port}",), authorities="ca.crt", user=user, timeout=60))
    try:
        await client.call("/v3/kv/range", {})
    finally:
        await client.close()


async def etcd_login(port):
    await etcd(port, "root")


async def command_line(port):
    parser = argparse.ArgumentParser()
    coordinator_client.add_arguments(parser)
    options = parser.parse_args(["--coordinator", f"https://127.0.0.1:{port}", "--authorities", "ca.crt"])
    await asyncio.to_thread(coordinator_client.client(options).get, "/v1/fleet")


@pytest.mark.parametrize("client", sampled([upstream, redis, etcd, etcd_login, command_line], quick=4))
def test_error_names_the_fix(client, monkeypatch):
    monkeypatch.setattr("agent.coordinator.store.etcd_client.CONNECT_S", 60)
    with pytest.raises(Exception, match=re.escape(FIX)):
        uvloop.run(against_server(client))


def test_sdk_error_names_the_fix():
    async def sdk(port):
        for timeout_s in (0.2, 0.5, 1, 2, 4, 8, 16):  # the SDK retries until its deadline, which may interrupt the last handshake
            async with AsyncSidecar(f"https://127.0.0.1:{port}", credentials=Credentials(ca="ca.crt"), timeout_s=timeout_s) as sidecar:
                with pytest.raises(SidecarError) as raised:
                    await sidecar.kv.get("a")
            if "certificate" in str(raised.value):
                break
        return str(raised.value)

    assert FIX in uvloop.run(against_server(sdk))


def test_reissued_ca_verifies_existing_certificates():
    openssl(f"-subj /CN=ca -key ca.key -out ca.crt {FIX}")
    assert uvloop.run(against_server(upstream))["subjectAltName"] == (("IP Address", "127.0.0.1"),)
