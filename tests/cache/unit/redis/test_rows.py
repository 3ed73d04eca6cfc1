"""Node status rows, derived from INFO."""

from agent.cache.redis.cluster.rows import of_cluster, of_servers
from agent.cache.redis.cluster.sample import Sample
from tests.cache.unit.redis.cluster_text import Cluster, healthy, node_id


def sample(name: str, **info: str) -> Sample:
    before = {"total_commands_processed": "100", "keyspace_hits": "0", "keyspace_misses": "0", "cmdstat_get": "calls=10,usec=1"}
    now = {"total_commands_processed": "300", "keyspace_hits": "90", "keyspace_misses": "10", "cmdstat_get": "calls=110,usec=9"}
    return Sample(f"{name}:6379", node_id(name), info={**now, **info}, before=before, seconds=2.0, own=20, pings_ms=(3.0, 1.0, 2.0))


def test_replicas_follow_their_primary_with_lag() -> None:
    samples = {node_id("a"): sample("a", role="master", master_repl_offset="5000", used_memory="7", maxmemory="9")}
    samples[node_id("x")] = sample("x", role="slave", master_link_status="up", slave_repl_offset="4000")
    samples[node_id("b")] = Sample("b:6379", node_id("b"), error="no answer within 2 s")
    rows = of_cluster(Cluster(healthy()).topology(), samples)
    assert [row.id[:2] for row in rows] == [node_id(name)[:2] for name in "axbycz"]
    first, replica, silent = rows[:3]
    assert (first.slots, first.runs, first.ops, first.hit_ratio, first.ping_ms, first.ping_max_ms) == (5461, "0-5460", 90.0, 0.9, 2.0, 3.0)
    assert first.commands == {"get": 50.0}
    assert (replica.lag_bytes, replica.link, replica.primary) == (1000, "up", "10.0.0.97:6379")
    assert (silent.state, silent.error) == ("unreachable", "no answer within 2 s")


def test_standalone_servers_are_grouped_by_primary() -> None:
    samples = {
        "b:1": sample("b", role="slave", master_host="c", master_port="1", master_link_status="up", slave_repl_offset="1"),
        "c:1": sample("c", role="master", master_repl_offset="11"),
        "d:1": Sample("d:1", error="gone"),
    }
    samples = {address: Sample(address, address, error=one.error, info=one.info) for address, one in samples.items()}
    rows = of_servers(samples)
    assert [(row.address, row.role, row.state, row.lag_bytes) for row in rows] == [
        ("c:1", "primary", "up", 0),
        ("b:1", "replica", "up", 10),
        ("d:1", "-", "unreachable", 0),
    ]
