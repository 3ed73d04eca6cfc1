"""Redis as providers run it: URLs, ACL users, disabled commands, and failover behind one address."""

import re
from pathlib import Path

import pytest
import uvloop

from agent.app.settings import ConfigError, parse
from agent.cache.redis.config import TierConfig, TierTls
from agent.cache.redis.connect import connect, tls_context
from agent.cache.redis.interfaces import Leased, Purge, Stored, TierError
from agent.cache.redis.tier import sweep
from agent.cache.redis.tracking import HELLO
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.command import pilotfish
from tests.harness.net.certificate_authority import Authority
from tests.harness.net.slow_link import SlowLink
from tests.harness.proxy.client import RawClient
from tests.harness.redis.program import binary, newest, oldest
from tests.harness.redis.servers import RedisSentinel, RedisServer
from tests.harness.redis.tiers import STAMP, new_key, record, settings, started, version
from tests.harness.wait import until, wait_until

TTL_MS = 60_000


async def put(tier):
    return await tier.put(new_key(), record(version(1)), TTL_MS)


def test_url_fills_the_tier():
    tier = parse("tiers: {l2: {nodes: ['rediss://app:p%40ss@[::1]/2']}}", {}).tiers.l2
    assert tier == TierConfig(nodes=("[::1]:6379",), username="app", password="p@ss", database=2, tls=TierTls())


@pytest.mark.parametrize("url", ["rediss://u:hunter2@h:x", "redis://u:hunter2/@h", "redis://h?password=hunter2", "u:hunter2@h:1"])
def test_refused_url_is_not_echoed(url):
    with pytest.raises(ConfigError, match=r"nodes\[0\]") as error:
        parse(f"tiers: {{l2: {{nodes: ['{url}']}}}}", {})
    assert "hunter2" not in str(error.value)


def test_tls_context_is_reused_until_a_file_changes(tmp_path):
    first, second = Authority().write(tmp_path / "a"), Authority().write(tmp_path / "b")
    config = TierConfig(nodes=("redis:6379",), tls=TierTls(authorities=str(first.authorities)))
    context = tls_context(config)
    assert tls_context(config) is context
    Path(second.authorities).replace(first.authorities)
    assert tls_context(config) is not context


def test_writes_resume_after_failover_behind_one_address():
    async def scenario():
        tier = await started(settings(old, nodes=(link.address,)))
        assert await put(tier) == Stored()
        old.cli("REPLICAOF", new.host, new.port)
        with pytest.raises(TierError):
            await put(tier)
        await until(lambda: not tier.writable)
        link.target = (new.host, new.port)
        await until(lambda: tier.writable)
        assert await put(tier) == Stored()
        await tier.close()

    with RedisServer() as old, RedisServer() as new, SlowLink((old.host, old.port)) as link:
        uvloop.run(scenario())


@pytest.mark.slow
def test_disabled_scripting_is_reported():
    with RedisServer(password="hunter2", rename_command=['EVAL ""', 'EVALSHA ""']) as server:
        url = f"redis://:hunter2@{server.address}"
        with AgentProcess({"tiers": {"l2": {"nodes": [url]}}, "objects": {}, "api": {"listen": "127.0.0.1:0"}}) as agent:
            host, port = agent.addresses["api"][0].split(":")

            def rejection():
                with RawClient((host, int(port))) as client:
                    client.send(b"PUT /v1/objects/test/key HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx")
                    client.reply("PUT")
                return agent.event("tier rejected a write")

            assert re.fullmatch("ERR unknown command .EVALSHA.", wait_until(rejection, "the error to be logged")["error"])
            assert "EVALSHA" in pilotfish("doctor", "--admin", "{}:{}".format(*agent.admin)).stdout
            assert b"hunter2" not in agent.call("/config")[1]
        assert pilotfish("redis", "status", "--nodes", url).returncode == 0


@pytest.mark.parametrize("program", [oldest, binary, newest])
def test_documented_acl_suffices_and_denies_flushall(program):
    async def scenario():
        config = settings(server, username="web", password="secret", database=1)
        tier, key = await started(config), new_key()
        assert isinstance(await tier.get_or_lease(key, 7, TTL_MS), Leased)
        assert await tier.release(key, 7)
        assert await put(tier) == Stored()
        assert await tier.get_many([key, new_key()]) == [None, None]
        assert await tier.open_generation("test")
        await tier.append_purges("test", [Purge("tag", STAMP)], TTL_MS)
        assert (await tier.last_purges("test", ["tag"])).stamps == [STAMP]
        assert (await tier.read_purges("test", 0)).purges == [Purge("tag", STAMP)]
        assert await sweep(tier, lambda _: True) == 1
        connection = await connect(config, server.host, server.port)
        for command in (["INFO"], ["ROLE"], ["ASKING"], ["CLUSTER", "SLOTS"], HELLO):
            await connection.call(*command)
        await connection.call("GET", "pf:key", remember=True)
        assert server.cli("ACL", "LOG") == []
        assert str(await connection.call("FLUSHALL")).startswith("NOPERM")
        connection.close()
        await tier.close()

    rights = re.search(r"`~<prefix>:\* ([^`]+)`", (ROOT / "docs/guides/tiers.md").read_text())[1].split()
    scripts = "".join(path.read_text() for path in (ROOT / "agent/cache/redis").glob("*.py"))
    assert {"+" + name.lower() for name in re.findall(r"redis\.call\('(\w+)", scripts)} <= set(rights)
    with RedisServer(program=program()) as server:
        server.cli("ACL", "SETUSER", "web", "on", ">secret", "~pf:*", *rights)
        uvloop.run(scenario())


def test_sentinel_user(tmp_path):
    async def scenario():
        tier = await started(settings(group, sentinel_username="web", sentinel_password_file=str(tmp_path / "password")))
        assert await put(tier) == Stored()
        await tier.close()

    (tmp_path / "password").write_text("secret")
    with RedisSentinel(replicas=0, sentinels=1, sentinel_password="other") as group:
        group.nodes[-1].cli("ACL", "SETUSER", "web", "on", ">secret", "+sentinel|get-master-addr-by-name")
        uvloop.run(scenario())
