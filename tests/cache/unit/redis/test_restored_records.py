"""Which Redis servers may hold records from before a restart."""

import pytest

from agent.cache.redis.node import may_be_restored

REDIS_6 = {"run_id": "a", "role": "master", "aof_enabled": "0", "second_repl_offset": "-1"}
EMPTY = {**REDIS_6, "total_net_repl_input_bytes": "0", "rdb_last_load_keys_loaded": "0"}
LOADED = {**EMPTY, "rdb_last_load_keys_loaded": "20"}
SERVERS = {
    "started empty": (EMPTY, False),
    "loaded a snapshot": (LOADED, True),
    "loaded a snapshot that has a replication offset": ({**LOADED, "second_repl_offset": "90"}, True),
    "has an append-only file": ({**EMPTY, "aof_enabled": "1"}, True),
    "is a replica": ({**LOADED, "role": "slave"}, False),
    "was promoted": ({**LOADED, "total_net_repl_input_bytes": "900"}, False),
    "Redis 6 does not report what it loaded": (REDIS_6, True),
    "Redis 6 was promoted": ({**REDIS_6, "second_repl_offset": "90"}, False),
    "refuses INFO": ({}, False),
}


@pytest.mark.parametrize("server", SERVERS)
def test_only_a_primary_that_may_have_read_its_disk_is_swept(server):
    info, expected = SERVERS[server]
    assert may_be_restored(info) == expected
