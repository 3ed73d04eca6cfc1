"""Each finding appears exactly when the metrics warrant it."""

from dataclasses import replace

import pytest

from agent.cache.redis.cluster.finding import CRITICAL, INFO, WARNING, Finding, Thresholds, ordered, worst
from agent.cache.redis.cluster.load import SlotLoad, of_load
from agent.cache.redis.cluster.node_rules import of_node
from agent.cache.redis.cluster.report import of_map
from agent.cache.redis.cluster.sample import BigKey, Sample, SlowCommand, parse_info, supports_atomic_migration, version_of
from agent.cache.redis.cluster.sentinel_rules import SentinelView, of_sentinels
from agent.cache.redis.cluster.slots import SLOTS
from tests.cache.unit.redis.cluster_text import Cluster, Line, healthy, node_id

GIB = 1024**3
WELL = {
    "role": "master",
    "redis_version": "7.0.15",
    "used_memory": str(GIB),
    "maxmemory": str(4 * GIB),
    "maxmemory_policy": "allkeys-lfu",
    "mem_fragmentation_ratio": "1.1",
    "mem_fragmentation_bytes": str(GIB // 10),
    "rdb_last_bgsave_status": "ok",
    "rdb_last_save_time": "999000",
    "rdb_changes_since_last_save": "12",
    "aof_enabled": "1",
    "aof_last_write_status": "ok",
    "aof_last_bgrewrite_status": "ok",
    "connected_clients": "100",
    "maxclients": "10000",
    "evicted_keys": "5",
    "rejected_connections": "0",
    "used_cpu_user_main_thread": "100.0",
    "used_cpu_sys_main_thread": "50.0",
    "master_repl_offset": "1000000",
    "slave0": "ip=10.0.0.9,port=6379,state=online,offset=999990,lag=0",
    "db0": "keys=1000,expires=900,avg_ttl=1",
}
REPLICA = {**WELL, "role": "slave", "master_link_status": "up", "master_last_io_seconds_ago": "1"}


def sample(info: dict[str, str] = WELL, changed: dict[str, str] | None = None, **given: object) -> Sample:
    now = {**info, **(changed or {})}
    settings = {"save": "3600 1", "stop-writes-on-bgsave-error": "yes"}
    return Sample("n:1", "n", info=now, before=info, seconds=2.0, pings_ms=(0.3, 0.4), settings=settings, now=1_000_000.0, **given)  # type: ignore[arg-type]


def found(one: Sample) -> set[tuple[str, str]]:
    return {(finding.severity, finding.code) for finding in of_node(one, Thresholds())}


def test_healthy_node_has_no_findings() -> None:
    assert found(sample()) == set()
    assert found(sample(REPLICA)) == set()
    assert found(Sample("n:1", error="refused")) == set()


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ({"maxmemory": "0"}, (INFO, "memory_unbounded")),
        ({"used_memory": str(int(3.8 * GIB)), "maxmemory_policy": "noeviction"}, (CRITICAL, "memory_near_max")),
        ({"used_memory": str(int(3.8 * GIB))}, (INFO, "memory_near_max")),
        ({"maxmemory_policy": "noeviction"}, (INFO, "policy_noeviction")),
        ({"maxmemory_policy": "volatile-lru", "db0": "keys=1000,expires=3"}, (WARNING, "policy_finds_little")),
        ({"evicted_keys": "105"}, (WARNING, "evicting")),
        ({"mem_fragmentation_ratio": "1.9", "mem_fragmentation_bytes": str(GIB)}, (WARNING, "fragmented")),
        ({"mem_fragmentation_ratio": "0.6"}, (WARNING, "swapped")),
        ({"loading": "1", "loading_eta_seconds": "90"}, (WARNING, "loading")),
        ({"rdb_last_bgsave_status": "err"}, (CRITICAL, "save_failed")),
        ({"rdb_last_save_time": "800000"}, (WARNING, "save_old")),
        ({"aof_last_write_status": "err"}, (CRITICAL, "aof_write_failed")),
        ({"aof_last_bgrewrite_status": "err"}, (WARNING, "aof_rewrite_failed")),
        ({"slave0": "ip=10.0.0.9,port=6379,state=online,offset=1,lag=0", "master_repl_offset": str(GIB)}, (WARNING, "replica_lags")),
        ({"connected_clients": "9000"}, (WARNING, "clients_near_max")),
        ({"rejected_connections": "3"}, (CRITICAL, "clients_refused")),
        ({"used_cpu_user_main_thread": "101.5", "used_cpu_sys_main_thread": "50.4"}, (WARNING, "cpu_busy")),
    ],
)
def test_each_bad_metric_gives_only_its_finding(changed: dict[str, str], expected: tuple[str, str]) -> None:
    assert found(sample(changed=changed)) == {expected}


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ({"master_link_status": "down", "master_link_down_since_seconds": "40"}, (CRITICAL, "replica_cut_off")),
        ({"master_link_status": "down", "master_sync_in_progress": "1", "master_sync_left_bytes": "900"}, (WARNING, "replica_syncs")),
        ({"master_last_io_seconds_ago": "30"}, (WARNING, "replica_silent")),
    ],
)
def test_replica_lag_is_reported(changed: dict[str, str], expected: tuple[str, str]) -> None:
    assert found(sample(REPLICA, changed)) == {expected}


def test_idle_replica_between_pings_is_healthy():
    assert not found(sample(REPLICA, {"master_last_io_seconds_ago": "11"}))


def test_a_failed_save_that_stops_nothing_is_a_warning() -> None:
    one = replace_settings(sample(changed={"rdb_last_bgsave_status": "err"}), {"save": "3600 1", "stop-writes-on-bgsave-error": "no"})
    assert found(one) == {(WARNING, "save_failed")}


def replace_settings(one: Sample, settings: dict[str, str]) -> Sample:
    return Sample(one.address, one.id, info=one.info, before=one.before, seconds=2.0, settings=settings, now=one.now)


def test_slow_commands_big_keys_latency_and_missing_data() -> None:
    slow = (SlowCommand(999_000.0, 80.0, "KEYS *"), SlowCommand(100.0, 900.0, "too long ago"), SlowCommand(999_500.0, 3.0, "quick"))
    big = (BigKey("k", "string", GIB, GIB, 1), BigKey("h", "hash", 5_000_000, 200_000, 2), BigKey("s", "string", 2_000_000, 2_000_000, 3))
    one = sample(slow=slow, big=big, missing={"CONFIG GET": "NOPERM"})
    told = list(of_node(one, Thresholds()))
    assert [finding.code for finding in told] == ["slow_commands", "big_key", "big_key", "not_told"]
    assert "the longest 80 ms: KEYS *" in told[0].found and told[0].found.startswith("1 in ")
    lame = Sample("n:1", "n", info=WELL, before=WELL, seconds=2.0, pings_ms=(40.0, 50.0, 60.0), now=1_000_000.0)
    assert found(lame) == {(WARNING, "slow_to_answer")}


def test_counter_reset_gives_no_rate() -> None:
    one = sample(changed={"evicted_keys": "0"})
    assert one.rate("evicted_keys") == 0.0
    assert one.keys == 1000 and one.expiring == 900
    assert parse_info("# Server\r\nredis_version:7.0.15\r\n\r\nexecutable:/a:b\r\n") == {"redis_version": "7.0.15", "executable": "/a:b"}


def of(cluster: Cluster, samples: dict[str, Sample] | None = None) -> set[tuple[str, str, str]]:
    topology = cluster.topology()
    return {(one.severity, one.code, one.where) for one in of_map(topology, samples or {})}


def changed(number: int, **given: object) -> list[Line]:
    lines = healthy()
    lines[number] = replace(lines[number], **given)  # type: ignore[arg-type]
    return lines


def address(name: str) -> str:
    return f"10.0.0.{ord(name)}:6379"


def test_healthy_cluster_has_no_findings() -> None:
    assert of(Cluster(healthy())) == set()


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        (changed(0, slots="0-99 101-5460"), {(CRITICAL, "slots_uncovered", "slots 100")}),
        (
            changed(0, flags="fail"),
            {(CRITICAL, "slots_down", "slots 0-5460"), (CRITICAL, "node_failed", address("a")), (WARNING, "primaries_few", "cluster")},
        ),
        (changed(3, flags="fail"), {(WARNING, "node_failed", address("x")), (WARNING, "replica_missing", address("a"))}),
        (changed(1, flags="fail?"), {(WARNING, "node_suspected", address("b"))}),
        (changed(1, epoch=1), {(WARNING, "epoch_shared", "cluster")}),
        ([*healthy(), Line("d", epoch=8)], {(INFO, "primary_empty", address("d"))}),
        (changed(3, host="10.0.0.97"), {(WARNING, "replicas_beside_primary", address("a"))}),
        (changed(1, host="10.0.0.97"), {(WARNING, "majority_on_host", "10.0.0.97")}),
        ([replace(line, host="10.9.9.9") for line in healthy()], {(WARNING, "one_host", "10.9.9.9")}),
        ([*healthy(), Line("d", flags="noaddr")], {(WARNING, "node_nowhere", address("d"))}),
    ],
)
def test_slot_map_problems_are_reported(lines: list[Line], expected: set[tuple[str, str, str]]) -> None:
    assert of(Cluster(lines, silent={line.name for line in lines if line.flags == "noaddr"})) == expected


def test_open_slots_disputes_unknown_nodes_and_versions_are_reported() -> None:
    b = node_id("b")
    assert of(Cluster(healthy(), open={"a": f"[100->-{b}]"})) == {(WARNING, "slot_open", "slot 100")}
    moved = [Line("a", "0-99 101-5460", epoch=1), Line("b", "100 5461-10922", epoch=9), *healthy()[2:]]
    assert (WARNING, "map_disputed", "slots 100") in of(Cluster(healthy(), otherwise={"b": moved}))
    assert of(Cluster([*healthy(), Line("w", of="a")], otherwise={"b": healthy()})) == {(WARNING, "node_unknown", address("w"))}
    samples = {"1": sample(), "2": sample(changed={"redis_version": "6.2.5"})}
    assert of(Cluster(healthy()), samples) == {(WARNING, "versions_mixed", "cluster")}
    down = {b: sample(changed={"cluster_state": "fail"})}
    assert of(Cluster(healthy()), down) == {(CRITICAL, "cluster_down", address("b"))}
    silent = Cluster(healthy(), silent={"b"})
    assert of(silent, {b: Sample(address("b"), b, error="no answer within 2 s")}) == {(CRITICAL, "node_unreachable", address("b"))}


def test_hot_slots_and_imbalance() -> None:
    owners = ["abc"[slot * 3 // SLOTS] for slot in range(SLOTS)]
    names = {"a": "a:1", "b": "b:1", "c": "c:1"}
    warm = of_load(owners, {0: SlotLoad(ops=300.0), 1: SlotLoad(ops=700.0), 9_000: SlotLoad(ops=2_000.0)}, names, Thresholds())
    assert [(one.code, one.where) for one in warm[:3]] == [
        ("hot_slot", "slot 0 on a:1"),
        ("hot_slot", "slot 1 on a:1"),
        ("hot_slot", "slot 9000 on b:1"),
    ]
    assert "moving it cannot help" in warm[2].advice and "cannot help" not in warm[0].advice
    assert {(one.code, one.where) for one in warm[3:]} == {("imbalance", "b:1")}
    assert of_load(owners, {slot: SlotLoad(ops=1.0) for slot in range(SLOTS)}, names, Thresholds()) == []


def test_sentinels() -> None:
    def told(*views: SentinelView) -> set[tuple[str, str]]:
        return {(one.severity, one.code) for one in of_sentinels("main", views)}

    well = [SentinelView(f"s{number}", primary="p:1", flags="master", others=2, replicas={"r:1": "slave"}) for number in range(3)]
    assert told(*well) == set()
    assert told(*well[:2], SentinelView("s2", error="refused")) == {(WARNING, "sentinel_unreachable")}
    assert told(SentinelView("s", error="refused")) == {(WARNING, "sentinel_unreachable")}
    one = SentinelView("s0", primary="q:1", flags="s_down,o_down,master", others=1, quorum="NOQUORUM", replicas={"r:1": "s_down,slave"})
    assert told(one, well[1]) == {
        (CRITICAL, "sentinels_disagree"),
        (CRITICAL, "sentinel_quorum"),
        (CRITICAL, "primary_down"),
    }
    assert told(one) == {
        (WARNING, "sentinels_few"),
        (CRITICAL, "sentinel_quorum"),
        (CRITICAL, "primary_down"),
        (WARNING, "replica_missing"),
        (WARNING, "replica_down"),
    }


def test_the_worst_comes_first() -> None:
    some = [Finding(severity, severity, "x", "", "", "") for severity in (INFO, CRITICAL, WARNING)]
    assert [one.severity for one in ordered(some)] == [CRITICAL, WARNING, INFO]
    assert worst(some) == CRITICAL
    assert worst([]) == ""


def test_atomic_migration_support_is_detected() -> None:
    told = {
        version: supports_atomic_migration(version_of({"redis_version": version, **more}))
        for version, more in {
            "7.0.15": {},
            "8.2.1": {},
            "8.4.0": {},
            "8.8.0": {},
            "10.0.0": {},
            "": {},
            "9.9.9": {"valkey_version": "9.1.0"},
        }.items()
    }
    assert [version for version, drops in told.items() if drops] == ["8.4.0", "8.8.0", "10.0.0"]


def test_server_version_is_parsed() -> None:
    assert sample().version == "7.0.15"
    assert sample(changed={"redis_version": "7.2.4", "valkey_version": "9.1.0"}).version == "9.1.0"
