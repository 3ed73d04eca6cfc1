"""A PostgreSQL client with a list of hosts moves on from a stopped server, although the agent has accepted its connection."""

import asyncio
import socket
import ssl
import subprocess
from datetime import UTC, datetime

import asyncpg
import psycopg
import pytest

from agent.fleet.injector.renewal import issue
from tests.harness.postgres.server import PASSWORD, USER, PostgresServer
from tests.harness.programs import require_program
from tests.harness.proxy.sidecars import sidecars
from tests.harness.proxy.tcp_server import connect
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.xdist_group("host-lists")


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    folder, issued = tmp_path_factory.mktemp("tls"), issue(["db"], datetime.now(UTC))
    (folder / "tls.crt").write_bytes(issued.certificate)
    (folder / "tls.key").write_bytes(issued.key)
    with PostgresServer(tls=(folder / "tls.crt", folder / "tls.key")) as server:
        yield server


@pytest.fixture(scope="module", params=["server", "pod"])
def stopped(request):
    """The address, at a client's agent, of a server that has stopped, alone or with its agent."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        link = (lambda _: address) if request.param == "pod" else None
        with sidecars(address, link=link, protocol="tcp") as (client, _):
            yield client.addresses["tcp:app"][0]


def url(*hosts):
    return f"postgresql://{USER}:{PASSWORD}@{','.join(hosts)}/postgres"


def psql(target):
    command = [require_program("psql"), target, "-XAtc", "SHOW port"]
    return subprocess.run(command, capture_output=True, text=True, timeout=BOUND_S, check=False)


@pytest.mark.parametrize("sslmode", ["disable", "allow", "prefer", "require", "require&sslnegotiation=direct"])
def test_psql_tries_the_next_host(server, stopped, sslmode):
    done = psql(f"{url(stopped, f'127.0.0.1:{server.port}')}?sslmode={sslmode}")
    assert (done.stdout, done.stderr) == (f"{server.port}\n", "")


def test_a_client_that_verifies_certificates_is_misled_at_most_once(tmp_path):
    (tmp_path / "root.crt").write_bytes(issue(["db"], datetime.now(UTC)).certificate)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with sidecars(f"127.0.0.1:{closed.getsockname()[1]}", protocol="tcp") as (client, _):
            target = f"{url(client.addresses['tcp:app'][0])}?sslmode=verify-ca&sslrootcert={tmp_path}/root.crt"
            assert "certificate verify failed" in psql(target).stderr
            wait_until(lambda: "certificate" not in psql(target).stderr, "a plain reset")


def test_a_handshake_that_names_no_protocol_is_reset(stopped):
    with pytest.raises(ConnectionError):
        asyncio.run(asyncpg.connect(url(stopped), ssl=ssl.create_default_context()))


def test_asyncpg_still_tries_the_next_host(server, stopped):
    async def port():
        async with asyncpg.create_pool(url(stopped, f"127.0.0.1:{server.port}"), min_size=1) as pool:
            return await pool.fetchval("SHOW port")

    assert asyncio.run(port()) == str(server.port)


def test_only_host_fails_with_the_reason(stopped):
    with pytest.raises(psycopg.OperationalError, match="FATAL:  pilotfish: "):
        psycopg.connect(url(stopped))


@pytest.mark.parametrize("first", [b"", b"*1\r\n$4\r\nPING\r\n", b"\0\0\0\x0a\0\x03\0\0\0\1"], ids=["silent", "redis", "kafka"])
def test_other_clients_are_reset(stopped, first):
    def reply():
        with connect(stopped) as connection:
            connection.sendall(first)
            return connection.recv(1)

    with pytest.raises(ConnectionError):
        reply()
