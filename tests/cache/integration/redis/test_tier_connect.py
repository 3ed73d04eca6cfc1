"""Connecting to Redis with TLS, ACL users and Sentinel passwords, and to servers that are not Redis."""

import asyncio
import re
import socket
import subprocess
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
import uvloop
from hiredis import ReplyError

from agent.cache.redis.config import TierConfig, TierTls
from agent.cache.redis.connect import connect
from agent.cache.redis.connection import Connection
from agent.cache.redis.interfaces import Leased, Stored, TierError
from agent.core.queue_budget import queue_budget
from tests.harness.agent import ROOT
from tests.harness.net.certificate_authority import Authority
from tests.harness.redis.program import binary
from tests.harness.redis.servers import RedisSentinel, RedisServer
from tests.harness.redis.tiers import new_key, record, settings, started, version
from tests.harness.wait import until

pytestmark = pytest.mark.xdist_group("redis trouble")

TLS_PORT = 6380
LONG_MS = 60_000


async def round_trip(config: TierConfig) -> None:
    tier = await started(config)
    key = new_key()
    assert await tier.put(key, record(version(1)), LONG_MS) == Stored()
    assert await tier.get(key) == record(version(1))
    await tier.close()


async def refusal(config: TierConfig, host: str, port: int) -> TierError:
    with pytest.raises(TierError) as refused:
        await connect(config, host, port)
    return refused.value


def test_tls_with_certificates_on_both_sides(tmp_path: Path) -> None:
    if "tls-cert-file" not in subprocess.run([binary(), "--tls-port", "1", "--port", "0"], capture_output=True, text=True).stdout:
        pytest.skip("this redis-server was built without TLS")
    authority = Authority()
    theirs, ours, strangers = (
        authority.write(tmp_path / "redis"),
        authority.write(tmp_path / "agent"),
        Authority().write(tmp_path / "other"),
    )
    files = {"tls_cert_file": theirs.certificate, "tls_key_file": theirs.key, "tls_ca_cert_file": theirs.authorities}

    async def scenario() -> None:
        with RedisServer(tls_port=TLS_PORT, **files) as server:
            place = f"{server.host}:{TLS_PORT}"

            def with_tls(tls: TierTls) -> TierConfig:
                return TierConfig(nodes=(place,), tls=tls, timeout=5.0, connect_timeout=5.0)

            good = TierTls(authorities=str(ours.authorities), certificate=str(ours.certificate), key=str(ours.key), server_name="nobody")
            await round_trip(with_tls(good))
            for wrong, words in (
                (TierTls(authorities=str(ours.authorities), certificate=str(ours.certificate), key=str(ours.key)), "TLS"),
                (TierTls(authorities=str(strangers.authorities), server_name="nobody"), "CERTIFICATE_VERIFY_FAILED"),
                (TierTls(authorities=str(tmp_path / "none"), server_name="nobody"), "TLS files cannot be used"),
            ):
                error = await refusal(with_tls(wrong), server.host, TLS_PORT)
                assert error.reason == "refused" and words in str(error)

    uvloop.run(scenario())


def test_a_user_with_few_rights(tmp_path: Path) -> None:
    secret = tmp_path / "password"
    secret.write_text("only-this\n")

    async def scenario() -> None:
        with RedisServer() as server:
            rights = re.search(r"`~<prefix>:\* ([^`]+)`", (ROOT / "docs" / "guides" / "tiers.md").read_text())
            assert rights is not None
            server.cli("ACL", "SETUSER", "web", "on", ">only-this", "~pf:*", *rights[1].split())
            config = settings(server, username="web", password_file=str(secret))
            await round_trip(config)
            tier = await started(config)
            assert isinstance(await tier.get_or_lease(new_key(), 7, 60_000), Leased)
            await tier.close()
            tier = await started(settings(server, username="web", password_file=str(secret), prefix="other"))
            with pytest.raises(TierError) as refused:
                await tier.get(new_key())
            assert refused.value.reason == "refused"
            await tier.close()
            error = await refusal(settings(server, username="web", password_file=str(tmp_path / "none")), server.host, server.port)
            assert error.reason == "refused" and "cannot be read" in str(error)

    uvloop.run(scenario())


def test_open_connection_authenticates_with_a_new_token(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.cache.redis.node.LOGIN_CHECK_S", 0.02)
    file = tmp_path / "url"
    file.write_text("redis://first:token-1@redis")

    def connections(server: RedisServer) -> list[tuple[str, str]]:
        return re.findall(r"^id=(\d+) .* name=pilotfish-agent .*\buser=(\S+)", server.cli("CLIENT", "LIST"), re.MULTILINE)

    async def scenario() -> None:
        with RedisServer() as server:
            server.cli("ACL", "SETUSER", "first", "on", ">token-1", "~*", "+@all")
            tier = await started(settings(server, url_file=str(file)))
            await tier.get(new_key())
            ((connection, _),) = connections(server)
            (tmp_path / "next").write_text("redis://second:token-2@redis")
            (tmp_path / "next").replace(file)
            await until(lambda: server.cli("ACL", "LOG"), "a refusal, because the file is ahead of the server")
            await tier.get(new_key())
            server.cli("ACL", "SETUSER", "second", "on", ">token-2", "~*", "+@all")
            await until(lambda: connections(server) == [(connection, "second")], "the same connection to change its user")
            await tier.close()

    uvloop.run(scenario())


def test_sentinels_with_a_password_of_their_own(tmp_path: Path) -> None:
    for name in ("of-redis", "of-sentinels"):
        (tmp_path / name).write_text(name)

    async def scenario() -> None:
        with RedisSentinel(replicas=0, sentinels=1, password="of-redis", sentinel_password="of-sentinels") as sentinels:
            files = {"password_file": str(tmp_path / "of-redis"), "sentinel_password_file": str(tmp_path / "of-sentinels")}
            await round_trip(settings(sentinels, **files))

    uvloop.run(scenario())


def test_credentials_are_read_again_from_a_url_file(tmp_path: Path) -> None:
    file = tmp_path / "url"

    async def scenario() -> None:
        with RedisServer(password="new@one") as server:
            config = TierConfig(nodes=(server.address,), password="old", url_file=str(file), timeout=10, connect_timeout=10)
            for text in ("redis://:old@redis", "redis://:old@[redis"):
                file.write_text(text)
                assert (await refusal(config, server.host, server.port)).reason == "refused"
            file.write_text("redis://:new%40one@redis\n")
            await round_trip(config)

    uvloop.run(scenario())


def test_non_default_database(tmp_path: Path) -> None:
    async def scenario() -> None:
        with RedisServer() as server:
            await round_trip(settings(server, database=3))
            assert "db3" in server.info("keyspace") and "db0" not in server.info("keyspace")
            assert (await refusal(settings(server, database=99), server.host, server.port)).reason == "protocol"

    uvloop.run(scenario())


@pytest.mark.parametrize(
    ("said", "reason"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "gone"),
        (b"+OK\r\n+OK\r\n+nobody asked for this\r\n", "gone"),
        (b"-ERR unknown command 'HELLO', with args beginning with: '3' 'AUTH' 'default' 'the-password'\r\n", "refused"),
        (b"-ERR max number of clients reached\r\n", "protocol"),
        (b"-LOADING Redis is loading the dataset in memory\r\n", "loading"),
        (b"", "gone"),
    ],
)
def test_non_redis_and_unready_servers_are_distinguished(said: bytes, reason: str) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(100)
        writer.write(said)
        writer.close()

    async def scenario() -> None:
        server = await asyncio.start_server(answer, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]

        async def ask() -> None:
            connection = await connect(TierConfig(nodes=(f"127.0.0.1:{port}",), connect_timeout=30), "127.0.0.1", port)
            await connection.call("PING")

        with pytest.raises(TierError) as failed:
            await ask()
        assert failed.value.reason == reason and "the-password" not in str(failed.value)
        server.close()

    uvloop.run(scenario())


@pytest.mark.parametrize(("retry_for_s", "suspected"), [(0.3, False), (0.0, True)])
def test_deadline_during_a_retry_reports_the_migration(retry_for_s, suspected):
    """The last attempt gets the remainder of the timeout. Its node is suspected only if that was long enough to reply."""

    async def scenario():
        loop = asyncio.get_running_loop()
        with RedisServer() as server:
            tier = await started(settings(server, timeout=0.5))
            await until(lambda: any(node.connections for node in tier.client.node_pool.serving), "a connection")
            (node,) = tier.client.node_pool.serving
            now, failures = loop.time(), []
            replies = [ReplyError("TRYAGAIN the slot is moving")]

            async def call(*command, **options):
                nonlocal now
                if not replies:
                    raise TierError("timeout", "no answer in 1 ms")
                now += retry_for_s
                return replies.pop()

            tier.client._loop = SimpleNamespace(time=lambda: now)
            migrating = SimpleNamespace(
                reads=node.reads, connection=lambda: SimpleNamespace(call=call), record_failure=lambda *args: failures.append(args[-1])
            )
            with pytest.raises(TierError, match="moved: received only TRYAGAIN within 500 ms"):
                await tier.client._follow(migrating, ("GET", "key"), False, b"")
            assert failures == (["timeout"] if suspected else [])
            await tier.close()

    uvloop.run(scenario())


def test_local_stall_is_not_a_redis_failure() -> None:
    """Another connection's data stalls the process, so timers fall due before anything is sent or read."""

    async def scenario() -> None:
        ours, theirs = socket.socketpair()
        with RedisServer() as server, ours, theirs:
            connection = await connect(settings(server, timeout=0.5), server.host, server.port)
            asyncio.get_running_loop().add_reader(ours, lambda: time.sleep(0.8) if ours.recv(1) else None)
            for _ in range(2):
                answers = [connection.call("PING") for _ in range(3)]
                theirs.send(b"x")
                assert await asyncio.gather(*answers) == [b"PONG"] * 3
            asyncio.get_running_loop().remove_reader(ours)
            connection.close()

    uvloop.run(scenario())


def test_calls_queue_and_overflow_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_budget(), "bytes_max", 32 << 20)

    """The send queue stays bounded when the server does not read."""

    async def scenario() -> None:
        async def swallow(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await asyncio.sleep(60)

        server = await asyncio.start_server(swallow, "127.0.0.1", 0, limit=1024)
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[str] = loop.create_future()
        connection = Connection(loop, 0.3, lambda connection, why: ended.set_result(why))
        await loop.create_connection(lambda: connection, *server.sockets[0].getsockname()[:2])
        block = b"x" * 4_000_000
        calls = [connection.call("SET", "key", block) for _ in range(20)]
        reasons = [error.reason for error in await asyncio.gather(*calls, return_exceptions=True) if isinstance(error, TierError)]
        assert len(reasons) == 20 and 5 < reasons.count("busy") < 15 and set(reasons) == {"busy", "timeout"}
        assert "no replies" in await asyncio.wait_for(ended, 60) and connection.in_flight == 0
        server.close()

    uvloop.run(scenario())


def test_late_reply_is_not_given_to_another_call() -> None:
    async def answer_the_third(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for _ in range(3):
            await reader.readuntil(b"PING\r\n")
        writer.write(b"+first\r\n+second\r\n+third\r\n")

    async def scenario() -> None:
        server = await asyncio.start_server(answer_the_third, "127.0.0.1", 0)
        loop = asyncio.get_running_loop()
        connection = Connection(loop, 20.0, lambda connection, why: None)
        await loop.create_connection(lambda: connection, *server.sockets[0].getsockname()[:2])
        with pytest.raises(TierError, match="timeout"):
            await connection.call("PING", timeout_s=0.02)
        assert await asyncio.gather(connection.call("PING"), connection.call("PING")) == [b"second", b"third"]
        connection.close()
        server.close()

    uvloop.run(scenario())
