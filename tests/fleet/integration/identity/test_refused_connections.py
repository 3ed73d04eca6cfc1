"""With a pod's real redirect rules, the kernel refuses connections to a server that is down, until it is back."""

import contextlib
import itertools
import os
import socket
import subprocess
import sys
from datetime import UTC, datetime

import pytest

from agent.fleet.injector.renewal import issue
from tests.fleet.integration.identity.test_pod import PORTS, meshed
from tests.harness.kubernetes.pod import NODE, NODE_6, POD, POD_6
from tests.harness.net.namespace import run
from tests.harness.postgres.server import PASSWORD, USER, PostgresServer, every_psql
from tests.harness.proxy.tcp_server import connect
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.slow
CLIENT = """
import socket, sys
try:
    with socket.create_connection((sys.argv[1], int(sys.argv[2])), 30, ("", int(sys.argv[4]))) as server:
        server.sendall(bytes.fromhex(sys.argv[3]))
        print(server.recv(12).decode(), end="")
except OSError as error:
    print(type(error).__name__, end="")
"""
SLOW_CLIENT = """
import socket, sys
with socket.create_connection((sys.argv[1], 8000), 30) as server, open(sys.argv[2], "rb") as request:
    server.sendall(request.read())
    server.recv(12)
"""
ONE_GREETING = """
import socket, sys
with socket.create_server(("", int(sys.argv[1]))) as listener:
    print("listening", flush=True)
    listener.accept()[0].sendall(b"back")
"""
ASYNCPG = """
import asyncio, asyncpg, sys

async def main():
    connection = await asyncpg.connect(sys.argv[1])
    print(await connection.fetchval("SHOW port"))

asyncio.run(main())
"""
BURST = """
import asyncio, sys

async def greeting():
    reader, _ = await asyncio.open_connection(sys.argv[1], 5432)
    return await reader.read()

async def main():
    print(b"".join(await asyncio.gather(*(greeting() for _ in range(50)))).decode(), end="")

asyncio.run(main())
"""
POOL = """
import socket, sys
def connect():
    server = socket.create_connection((sys.argv[1], 5432), 30)
    server.sendall(bytes.fromhex(sys.argv[2]))
    server.recv(1)
    return server
pool = [connect() for _ in range(30)]
pool[0].recv(1)
connect()
"""
FAST_OPEN = """
import socket, sys
TCP_FASTOPEN_NO_COOKIE = 34
with socket.socket() as server:
    server.setsockopt(socket.IPPROTO_TCP, TCP_FASTOPEN_NO_COOKIE, 1)
    server.sendto(b"\\0secret", socket.MSG_FASTOPEN, (sys.argv[1], 5432))
    print(server.recv(12).decode(), end="")
"""
TLS_REQUEST = bytes.fromhex("0000000804d2162f")
SSLMODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
RESET, REFUSED = "ConnectionResetError", "ConnectionRefusedError"
PING, HTTP, TLS = b"*1\r\n$4\r\nPING\r\n", b"GET / HTTP/1.1\r\nHost: app\r\n\r\n", b"\x16\x03\x01\0\1\1"
PORT_CHECK = b"\n"
"""What `echo > /dev/tcp/HOST/PORT` sends."""


def start(pod, *command):
    return pod.containers["app"].start(list(command), subprocess.PIPE)


def output(process):
    return process.communicate(timeout=BOUND_S)[0]


def call(pod, host, port, first, source_port=0):
    return start(pod, sys.executable, "-c", CLIENT, host, str(port), first.hex(), str(source_port))


def reply(address, first):
    with connect(address) as connection:
        connection.sendall(first)
        return connection.recv(100)


@contextlib.contextmanager
def postgres(folder):
    """A server for the name `db` on the node. Its CA is in `folder`."""
    issued = issue(["db"], datetime.now(UTC))
    (folder / "tls.crt").write_bytes(issued.certificate)
    (folder / "ca.crt").write_bytes(issued.authority)
    (folder / "tls.key").write_bytes(issued.key)
    server = PostgresServer(tls=(folder / "tls.crt", folder / "tls.key"), listen_addresses=NODE)
    (server.data / "pg_hba.conf").write_text("host all all all scram-sha-256\n")
    with server:
        yield server


def psql(pod, folder, program, sslmode, *servers):
    """The port of the first of these (address, port) pairs that serves."""
    addresses, ports = (",".join(map(str, column)) for column in zip(*servers, strict=True))
    trust = f"sslrootcert={folder}/ca.crt" if sslmode.startswith("verify") else ""
    hosts = f"host={','.join(['db'] * len(servers))} hostaddr={addresses} port={ports} connect_timeout=10"
    target = f"{hosts} user={USER} password={PASSWORD} sslmode={sslmode} {trust}"
    return output(start(pod, "env", "HOME=/", "LC_ALL=C", program, target, "-XAtc", "SHOW port"))


def new_address(number):
    """One at which the agent has never tried a server."""
    address = f"10.77.0.{100 + number}"
    run("ip", "address", "add", f"{address}/32", "dev", "lo")
    return address


def test_psql_fails_over_at_the_first_attempt_in_every_sslmode(tmp_path):
    with meshed(tmp_path) as (pod, _), postgres(tmp_path) as server:
        for number, (program, sslmode) in enumerate(itertools.product(every_psql(), SSLMODES)):
            servers = (new_address(number), 5432), (NODE, server.port)
            assert psql(pod, tmp_path, program, sslmode, *servers) == f"{server.port}\n", (program, sslmode)


def test_psql_fails_over_from_a_pod_that_is_gone(tmp_path):
    with meshed(tmp_path) as (pod, _), postgres(tmp_path) as server:
        assert psql(pod, tmp_path, every_psql()[0], "verify-full", ("10.77.0.99", 5432), (NODE, server.port)) == f"{server.port}\n"


def test_another_port_is_checked_once_postgres_has_answered_on_it(tmp_path):
    with meshed(tmp_path) as (pod, _), postgres(tmp_path) as server:
        program, serving = every_psql()[0], (NODE, server.port)
        psql(pod, tmp_path, program, "verify-full", (NODE, 6000), serving)  # the agent accepts this one before it knows
        assert psql(pod, tmp_path, program, "verify-full", (NODE, 6000), serving) == f"{server.port}\n"
        wait_until(lambda: str(server.port) in checked_ports(pod), "the session to end")
        assert psql(pod, tmp_path, program, "verify-full", (new_address(0), server.port), serving) == f"{server.port}\n"


def checked_ports(pod):
    command = [*pod.entering, "nft", "list", "set", "inet", "pilotfish_refusal", "checked_ports"]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def test_asyncpg_fails_over_at_the_first_attempt_without_tls(tmp_path):
    with meshed(tmp_path) as (pod, _), postgres(tmp_path) as server:
        for number, sslmode in enumerate(("disable", "allow")):
            url = f"postgresql://{USER}:{PASSWORD}@{new_address(number)}:5432,{NODE}:{server.port}/postgres?sslmode={sslmode}"
            assert output(start(pod, "env", "HOME=/", sys.executable, "-c", ASYNCPG, url)) == f"{server.port}\n"


def test_a_checked_server_is_reached_only_through_the_agent_and_keeps_no_half_open_connection(tmp_path):
    with meshed(tmp_path) as (pod, _), socket.create_server((NODE, 5432)) as listener:
        listener.settimeout(BOUND_S)
        for _ in range(3):
            client = call(pod, NODE, 5432, HTTP)
            with listener.accept()[0] as connection:
                assert b"1.1 pilotfish" in connection.recv(4096)
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
                assert output(client) == "HTTP/1.1 200"
        assert subprocess.check_output(["ss", "--no-header", "--tcp", "state", "syn-recv", "sport", "5432"]) == b""
        listener.close()
        assert output(call(pod, NODE, 5432, TLS_REQUEST)) == REFUSED


def test_ipv6_servers_are_checked_too(tmp_path):
    with meshed(tmp_path, ip_families=("ipv4", "ipv6")) as (pod, _):
        assert output(call(pod, NODE_6, 5432, TLS_REQUEST)) == REFUSED
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((POD_6, 5432), BOUND_S)
        with socket.create_server((NODE_6, 5432), family=socket.AF_INET6) as listener:
            listener.settimeout(BOUND_S)
            client = call(pod, NODE_6, 5432, HTTP)
            with listener.accept()[0] as connection:
                assert b"1.1 pilotfish" in connection.recv(4096)
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                assert output(client) == "HTTP/1.1 200"


def test_a_fast_open_client_sends_no_data_past_the_agent(tmp_path):
    with (
        meshed(tmp_path) as (pod, _),
        socket.create_server((NODE, 5432)) as listener,
        socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP) as capture,
    ):
        listener.settimeout(BOUND_S)
        capture.settimeout(BOUND_S)
        client = start(pod, sys.executable, "-c", FAST_OPEN, NODE)
        packets = iter(lambda: capture.recv(2048), b"")
        syn = next(packet for packet in packets if int.from_bytes(packet[22:24]) == 5432)
        assert b"secret" not in syn
        with listener.accept()[0] as connection:
            assert connection.recv(100) == b"\0secret"
            connection.sendall(b"N")
            assert output(client) == "N"


def test_concurrent_checks_all_connect(tmp_path):
    with meshed(tmp_path) as (pod, _), socket.create_server((NODE, 5432)) as listener:
        listener.settimeout(BOUND_S)
        client = start(pod, sys.executable, "-c", BURST, NODE)
        for _ in range(50):
            with listener.accept()[0] as connection:
                connection.sendall(b"+")
        assert output(client) == "+" * 50


def test_a_client_beyond_the_rate_of_checks_is_refused_after_its_server_hangs_up(tmp_path):
    with meshed(tmp_path) as (pod, _), contextlib.ExitStack() as connections:
        with socket.create_server((NODE, 5432)) as listener:
            listener.settimeout(BOUND_S)
            client = start(pod, sys.executable, "-c", POOL, NODE, TLS_REQUEST.hex())
            for _ in range(30):
                connection = connections.enter_context(listener.accept()[0])
                assert connection.recv(8) == TLS_REQUEST
                connection.sendall(b"N")
        connections.close()
        assert REFUSED in output(client)


@pytest.mark.parametrize("host", [f"{NODE}:5432", NODE])
def test_a_configured_service_is_served_although_no_server_has_its_address(tmp_path, host):
    database = {"protocol": "tcp", "hosts": [host], "endpoints": [f"{NODE}:7000"]}
    with meshed(tmp_path, {"services": {"database": database}}) as (pod, _), socket.create_server((NODE, 7000)) as listener:
        listener.settimeout(BOUND_S)
        client = call(pod, NODE, 5432, TLS_REQUEST)
        with listener.accept()[0] as connection:
            connection.sendall(b"N")
            assert output(client) == "N"


def test_an_inbound_port_on_loopback_is_served(tmp_path):
    settings = {"application": {"protocol": "tcp", "endpoints": ["127.0.0.1:5432"]}}
    with meshed(tmp_path, settings) as (pod, caller):
        server = start(pod, sys.executable, "-c", ONE_GREETING.replace('""', '"127.0.0.1"'), "5432")
        assert server.stdout.readline() == "listening\n"
        assert reply(caller("web")["postgres"], b"") == b"back"
        assert output(server) == ""


def test_a_server_is_refused_while_down_and_then_reached_through_the_agent(tmp_path):
    with meshed(tmp_path) as (pod, _):
        assert [output(call(pod, NODE, 6379, PING)) for _ in range(3)] == [RESET, REFUSED, REFUSED]
        with socket.create_server((NODE, 6379)) as listener:
            listener.settimeout(BOUND_S)
            client = call(pod, NODE, 6379, HTTP)
            with listener.accept()[0] as connection:
                assert b"1.1 pilotfish" in connection.recv(4096)
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                assert output(client) == "HTTP/1.1 200"


def test_a_source_port_that_the_agent_has_used_does_not_bypass_it(tmp_path):
    """Connection tracking remembers the agent's connection for two minutes, and takes the server's SYN-ACK for a part of it."""
    with meshed(tmp_path) as (pod, _):
        with socket.create_server((NODE, 6379)) as listener:
            listener.settimeout(BOUND_S)
            client = call(pod, NODE, 6379, PING)
            connection, (_, used_port) = listener.accept()
            with connection:
                connection.sendall(b"pong")
                connection.shutdown(socket.SHUT_WR)
                assert connection.makefile("rb").read() == PING
            assert output(client) == "pong"
        assert [output(call(pod, NODE, 6379, PING)) for _ in range(2)] == [RESET, REFUSED]
        with socket.create_server((NODE, 6379)) as listener:
            listener.settimeout(BOUND_S)
            client = call(pod, NODE, 6379, HTTP, used_port)
            with listener.accept()[0] as connection:
                assert b"1.1 pilotfish" in connection.recv(4096)
                connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                assert output(client) == "HTTP/1.1 200"


def test_a_configured_service_without_endpoints_stays_with_the_agent(tmp_path):
    """No server may ever listen at its address, so a refusal would outlast the outage."""
    database = {"protocol": "tcp", "hosts": [f"{NODE}:6379"], "discovered": True}
    with meshed(tmp_path, {"cluster": {"bind": "127.0.0.1:0", "plaintext": True}, "services": {"database": database}}) as (pod, _):
        assert [output(call(pod, NODE, 6379, PING)) for _ in range(2)] == [RESET, RESET]


def test_clients_that_may_speak_http_still_reach_the_agent(tmp_path):
    """The pod's configuration routes by Host, so the agent may be able to serve them without the address."""
    with meshed(tmp_path) as (pod, _):
        results = [output(call(pod, NODE, 8000, first)) for first in (HTTP, b"", PORT_CHECK, TLS, HTTP)]
        assert results == ["HTTP/1.1 503", RESET, RESET, RESET, "HTTP/1.1 503"]


def test_a_request_that_follows_the_failure_leaves_others_with_the_agent(tmp_path):
    with meshed(tmp_path) as (pod, _):
        request = pod.folder / "request"
        os.mkfifo(request)
        client = start(pod, sys.executable, "-c", SLOW_CLIENT, NODE, str(request))
        with open(request, "wb") as pipe:
            wait_until(lambda: "connection refused" in "".join(pod.containers["pilotfish"].lines), "the silent client's relay to fail")
            pipe.write(HTTP)
        output(client)
        assert output(call(pod, NODE, 8000, HTTP)) == "HTTP/1.1 503"


@pytest.mark.parametrize("name", ["stopped", "postgres"])
def test_a_pod_refuses_callers_while_its_server_is_down_and_stays_strict(tmp_path, name):
    with meshed(tmp_path) as (pod, caller):
        port, through_agent = PORTS[name], caller("web")[name]
        if name != "postgres":  # which the rules check before the agent has tried it
            with pytest.raises(ConnectionResetError):
                reply(through_agent, PING)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((POD, port), BOUND_S)
        server = start(pod, sys.executable, "-c", ONE_GREETING, str(port))
        assert server.stdout.readline() == "listening\n"
        with pytest.raises(ConnectionResetError):
            reply(f"{POD}:{port}", PING)
        assert reply(through_agent, b"") == b"back"
        assert output(server) == ""


def test_the_agent_works_without_these_rules(tmp_path):
    with meshed(tmp_path) as (pod, _):
        run(*pod.entering, "nft", "delete", "table", "inet", "pilotfish_refusal")
        assert [output(call(pod, NODE, 6379, PING)) for _ in range(2)] == [RESET, RESET]
