"""Protocols other than HTTP behave the same directly, intercepted, as a TCP service, and through sidecar mTLS."""

import contextlib
import os
import random
import smtplib
import socket
import ssl
import struct
import subprocess
import threading

import pika
import psycopg
import pytest
import redis

from tests.harness.agent import AgentProcess
from tests.harness.net import host_certificate
from tests.harness.net.namespace import own_network, run
from tests.harness.postgres.server import PostgresServer
from tests.harness.programs import require_program, require_slow_program
from tests.harness.proxy.sidecars import sidecars
from tests.harness.proxy.tcp_server import connect, echo, exchange, read_all, split, tcp_server
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.xdist_group("transparency-tcp")
AGENT_GROUP = 4243


class Paths:
    def __init__(self, agent, client, server):
        self.agent, self.client, self.server = agent, client, server

    @contextlib.contextmanager
    def intercepted(self, address, exempt=AGENT_GROUP):
        port = split(self.agent.addresses["transparent"][0])[1]
        rule = f"meta skgid != {exempt} tcp dport {split(address)[1]} redirect to :{port}"
        run("nft", "-f", "-", stdin=f"table ip t {{\nchain out {{\ntype nat hook output priority -100;\n{rule}\n}}\n}}\n")
        try:
            yield
        finally:
            run("nft", "flush", "chain", "ip", "t", "out")

    def compare(self, address, scenario):
        """Require the same outcome of `scenario(address)` on every path, and return it."""
        direct = scenario(address)
        before = self.agent.metric("pilotfish_tcp_connections_total", service="passthrough")
        with self.intercepted(address):
            assert scenario(address) == direct
        assert self.agent.metric("pilotfish_tcp_connections_total", service="passthrough") > before
        for agent, service in ((self.agent, self.agent.config["services"]["app"]), (self.server, self.server.config["application"])):
            service["endpoints"] = [address]
            agent.write()
            agent.post("/reload")
        assert scenario(self.agent.addresses["tcp:app"][0]) == direct
        assert scenario(self.client.addresses["tcp:app"][0]) == direct
        return direct


@pytest.fixture(scope="module")
def paths():
    wrapper = (require_program("setpriv"), "--regid", str(AGENT_GROUP), "--clear-groups")
    listen = {"transparent": "127.0.0.1:0", "tcp": {"app": "127.0.0.1:0"}}
    with (
        own_network(),
        tcp_server(echo) as initial,
        AgentProcess({"listen": listen, "services": {"app": {"endpoints": [initial]}}}, wrapper=wrapper) as agent,
        sidecars(initial, protocol="tcp") as pair,
    ):
        yield Paths(agent, *pair)


def test_postgresql(paths, tmp_path):
    def query(address):
        rows = []
        for options in ("sslmode=disable", "sslmode=require&channel_binding=require"):
            with psycopg.connect(f"postgresql://postgres:secret@{address}/postgres?{options}") as connection:
                rows += connection.execute("SELECT ssl, repeat('x', 300000) FROM pg_stat_ssl WHERE pid = pg_backend_pid()").fetchall()
        with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
            psycopg.connect(f"postgresql://postgres:wrong@{address}/postgres")
        return [(encrypted, len(text)) for encrypted, text in rows]

    with PostgresServer(tls=host_certificate.write(tmp_path, "db")) as server:
        assert paths.compare(f"127.0.0.1:{server.port}", query) == [(False, 300_000), (True, 300_000)]


def test_redis(paths):
    def use(address):
        with redis.Redis(*split(address), socket_timeout=BOUND_S) as client, client.pubsub() as subscriber:
            subscriber.subscribe("news")
            subscriber.get_message(timeout=BOUND_S)
            value = client.pipeline().set("key", "GET / HTTP/1.1").get("key").publish("news", "hello").execute()[1]
            return value, subscriber.get_message(timeout=BOUND_S)["data"]

    with RedisServer() as server:
        assert paths.compare(f"{server.host}:{server.port}", use) == (b"GET / HTTP/1.1", b"hello")


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")
def test_rabbitmq(paths, tmp_path):
    def use(address):
        with pika.BlockingConnection(pika.ConnectionParameters(*split(address))) as connection:
            channel = connection.channel()
            queue = channel.queue_declare("", exclusive=True).method.queue
            channel.confirm_delivery()
            channel.basic_publish("", queue, bytes(500_000))
            return len(next(channel.consume(queue, auto_ack=True))[2])

    erlang = require_slow_program("bin/erl").parent
    environment = {"PATH": f"{erlang}:{os.defpath}", "HOME": str(tmp_path), "RABBITMQ_NODENAME": "test@localhost"}
    environment |= {f"RABBITMQ_{name}": str(tmp_path / name) for name in ("MNESIA_BASE", "LOG_BASE", "ENABLED_PLUGINS_FILE")}
    environment["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"] = "+S 1 +sbwt none"
    # The default ports are free in this network. A PID namespace ends Erlang's daemons with the server.
    command = [require_program("unshare"), "--pid", "--kill-child", require_slow_program("lib/rabbitmq/sbin/rabbitmq-server")]
    with subprocess.Popen(command, env=environment, cwd=tmp_path, stdin=subprocess.DEVNULL) as server:
        try:
            wait_until(lambda: server.poll() is not None or not connect("127.0.0.1:5672").close(), "RabbitMQ", 100)
            assert paths.compare("127.0.0.1:5672", use) == 500_000
        finally:
            server.kill()


def test_tls_stays_end_to_end(paths, tmp_path):
    files = host_certificate.write(tmp_path, "server")
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context(cafile=files.certificate)
    server.load_cert_chain(*files)

    def serve(connection):
        with server.wrap_socket(connection, server_side=True) as tls:
            echo(tls)

    def call(address):
        with client.wrap_socket(connect(address), server_hostname="localhost") as tls:
            tls.sendall(b"secret")
            return tls.recv(9)

    with tcp_server(serve) as address:
        assert paths.compare(address, call) == b"secret"


def test_server_speaks_first(paths):
    def serve(connection):
        connection.sendall(b"220 ready\r\n")
        connection.sendall(b"221 " + connection.recv(99))

    def call(address):
        return smtplib.SMTP(*split(address), "localhost", BOUND_S).quit()[0]

    with tcp_server(serve) as address:
        assert paths.compare(address, call) == 221


@pytest.mark.parametrize("opening", [b"ruok", b"PING", b"get key\r\n", b"OPTIONS rtsp://camera RTSP/1.0\r\n\r\n"])
def test_text_that_resembles_http(paths, opening):
    def call(address):
        with connect(address) as connection:
            connection.sendall(opening)
            return connection.recv(99)

    with tcp_server(echo) as address:
        assert paths.compare(address, call) == opening


def test_response_follows_a_half_close(paths):
    data = random.Random(1).randbytes(5_000_000)
    with tcp_server(lambda connection: connection.sendall(read_all(connection))) as address:
        assert paths.compare(address, lambda target: exchange(target, data) == data)


def test_reset_is_not_mistaken_for_the_end(paths):
    def crash(connection):
        connection.recv(9)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.close()

    with tcp_server(crash) as address:
        assert paths.compare(address, lambda target: exchange(target, b"\0")) is None


def test_http_after_silence_is_still_proxied(paths):
    connected = threading.Event()

    def serve(connection):
        connected.set()
        connection.sendall(b"HTTP/1.0 200 OK\r\n\r\n" + connection.recv(9999))

    with tcp_server(serve) as address, paths.intercepted(address), connect(address) as connection:
        assert connected.wait(BOUND_S)
        connection.sendall(b"GET / HTTP/1.0\r\nHost: slow\r\n\r\n")
        assert b"Via: 1.0 pilotfish" in read_all(connection)


def test_redirect_loop_is_refused(paths):
    with tcp_server(echo) as address, paths.intercepted(address, exempt=AGENT_GROUP + 1):
        assert not exchange(address, b"\0")
    wait_until(lambda: any("came back" in event.get("reason", "") for event in paths.agent.events), "the reason in the log")


def test_tcp_service_claims_an_intercepted_address(paths):
    request = b"GET / HTTP/1.0\r\n\r\n"
    with tcp_server(read_all) as claimed, tcp_server(echo) as endpoint, paths.intercepted(claimed):
        config = paths.agent.config
        service = {"hosts": [claimed], "protocol": "tcp", "endpoints": [endpoint]}
        paths.agent.write({**config, "services": {**config["services"], "claimed": service}})
        paths.agent.post("/reload")
        try:
            assert exchange(claimed, request) == request
        finally:
            paths.agent.write(config)
            paths.agent.post("/reload")
