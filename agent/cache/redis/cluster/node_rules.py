"""Findings about one server: memory, persistence, replication, clients, load, keys."""

from collections.abc import Iterator

from agent.cache.redis.cluster.finding import CRITICAL, INFO, WARNING, Finding, Thresholds
from agent.cache.redis.cluster.sample import Sample
from agent.cache.redis.cluster.units import clock, size


def of_node(sample: Sample, bounds: Thresholds) -> Iterator[Finding]:
    """The findings in a node's statistics. An unreachable node has none."""
    if sample.error or not sample.info:
        return
    yield from _memory(sample, bounds)
    yield from _persistence(sample, bounds)
    yield from _replication(sample, bounds)
    yield from _load(sample, bounds)
    yield from _keys(sample, bounds)
    for command, why in sorted(sample.missing.items()):
        advice = "grant this user the command to enable its checks"
        yield Finding(INFO, "not_told", sample.address, f"{command}: {why}", "a response", advice)


def _memory(sample: Sample, bounds: Thresholds) -> Iterator[Finding]:
    policy = sample.info.get("maxmemory_policy", "")
    keeps = policy == "noeviction"
    share = sample.memory / sample.memory_max if sample.memory_max else 0.0
    if not sample.memory_max:
        advice = "set maxmemory below the host's available memory, or to half of it if Redis forks to save"
        yield Finding(INFO, "memory_unbounded", sample.address, "no maxmemory", "a bound", advice)
    elif share >= bounds.memory_share and (keeps or sample.role == "primary"):
        found = f"{share:.0%} of {size(sample.memory_max)} used, policy {policy}"
        expected = f"below {bounds.memory_share:.0%}"
        if keeps:
            advice = "writes will be rejected when memory is full: raise maxmemory, move slots away, or enable eviction"
            yield Finding(CRITICAL, "memory_near_max", sample.address, found, expected, advice)
        else:
            yield Finding(INFO, "memory_near_max", sample.address, found, expected, "check that the application tolerates evictions")
    evicted = sample.rate("evicted_keys")
    if evicted > 0:
        advice = "if the hit ratio drops, raise maxmemory or move slots away"
        yield Finding(WARNING, "evicting", sample.address, f"{evicted:.0f} keys evicted per second ({policy})", "none", advice)
    if sample.memory_max and keeps and sample.role == "primary" and share < bounds.memory_share:
        advice = "for a cache set allkeys-lfu or allkeys-lru: without eviction writes fail when it is full"
        yield Finding(INFO, "policy_noeviction", sample.address, "maxmemory-policy noeviction", "an evicting policy, for a cache", advice)
    if policy.startswith("volatile-") and sample.memory_max and sample.keys:
        expiring = sample.expiring / sample.keys
        if expiring < bounds.expiring_share:
            found = f"{policy}, and {expiring:.1%} of {sample.keys} keys have a time to live"
            advice = "only keys with a TTL can be evicted: set TTLs or choose an allkeys- policy"
            expected = f"at least {bounds.expiring_share:.0%}"
            yield Finding(WARNING, "policy_finds_little", sample.address, found, expected, advice)
    yield from _fragmentation(sample, bounds)


def _fragmentation(sample: Sample, bounds: Thresholds) -> Iterator[Finding]:
    ratio = sample.number("mem_fragmentation_ratio")
    wasted = int(sample.number("mem_fragmentation_bytes"))
    if ratio > bounds.fragmentation_ratio and wasted > bounds.fragmentation_bytes:
        found, expected = f"{ratio:.2f}, {size(wasted)} more than is used", f"up to {bounds.fragmentation_ratio:g}"
        advice = "CONFIG SET activedefrag yes, or restart replicas and fail over to them"
        yield Finding(WARNING, "fragmented", sample.address, found, expected, advice)
    if 0 < ratio < 0.9 and sample.memory > bounds.fragmentation_bytes:
        advice = "Redis is partly swapped out: add memory or lower maxmemory"
        yield Finding(WARNING, "swapped", sample.address, f"resident {ratio:.2f} of what is used", "more than is used", advice)


def _persistence(sample: Sample, bounds: Thresholds) -> Iterator[Finding]:
    if sample.number("loading"):
        left = clock(sample.number("loading_eta_seconds"))
        yield Finding(
            WARNING, "loading", sample.address, f"loading data, {left} left", "serving", "wait; it returns LOADING until it finishes"
        )
    if sample.info.get("rdb_last_bgsave_status") == "err":
        stops = sample.settings.get("stop-writes-on-bgsave-error", "yes") == "yes" and bool(sample.settings.get("save", "x"))
        expected = "ok" + (": it refuses writes until one succeeds" if stops else "")
        advice = "see its log: disk full, no permission, or no memory to fork (vm.overcommit_memory)"
        yield Finding(CRITICAL if stops else WARNING, "save_failed", sample.address, "the last RDB save failed", expected, advice)
    age = sample.now - sample.number("rdb_last_save_time")
    changes = int(sample.number("rdb_changes_since_last_save"))
    if sample.settings.get("save") and changes and age > bounds.save_age_s and sample.now:
        found, expected = f"{clock(age)} ago, {changes} changes since", f"within {clock(bounds.save_age_s)}"
        yield Finding(WARNING, "save_old", sample.address, found, expected, "check the `save` schedule and how long saves take")
    if sample.number("aof_enabled"):
        if sample.info.get("aof_last_write_status") == "err":
            advice = "check the disk: Redis rejects writes until the AOF is writable"
            yield Finding(CRITICAL, "aof_write_failed", sample.address, "the last write to the AOF failed", "ok", advice)
        if sample.info.get("aof_last_bgrewrite_status") == "err":
            advice = "check its log and free disk space: the AOF grows until a rewrite succeeds"
            yield Finding(WARNING, "aof_rewrite_failed", sample.address, "the last AOF rewrite failed", "ok", advice)


def _replication(sample: Sample, bounds: Thresholds) -> Iterator[Finding]:
    if sample.role == "replica":
        if sample.info.get("master_link_status") != "up":
            if sample.number("master_sync_in_progress"):
                left = size(int(sample.number("master_sync_left_bytes")))
                advice = "wait; if the sync keeps restarting, raise repl-backlog-size and the replicas' client-output-buffer-limit"
                yield Finding(WARNING, "replica_syncs", sample.address, f"full resync in progress, {left} left", "in sync", advice)
                return
            since = clock(sample.number("master_link_down_since_seconds"))
            advice = "check the network, masterauth and the primary's log: failing over to this replica would lose writes"
            yield Finding(CRITICAL, "replica_cut_off", sample.address, f"no link to its primary for {since}", "up", advice)
        elif sample.number("master_last_io_seconds_ago") > bounds.lag_s:
            found = f"last contact with its primary {clock(sample.number('master_last_io_seconds_ago'))} ago"
            expected, advice = f"within {clock(bounds.lag_s)}", "check whether the primary is stalled"
            yield Finding(WARNING, "replica_silent", sample.address, found, expected, advice)
    end = sample.number("master_repl_offset")
    for name, line in sample.info.items():
        if sample.role == "primary" and name.startswith("slave") and name[5:].isdigit():
            fields = dict(part.partition("=")[::2] for part in line.split(","))
            behind = end - float(fields.get("offset") or 0)
            replica = f"{fields.get('ip')}:{fields.get('port')}"
            if fields.get("state") == "online" and behind > bounds.lag_bytes:
                found, expected = f"{replica} is {size(int(behind))} behind", f"within {size(bounds.lag_bytes)}"
                yield Finding(WARNING, "replica_lags", sample.address, found, expected, "check the replication link and the replica's CPU")


def _load(sample: Sample, bounds: Thresholds) -> Iterator[Finding]:
    limit = sample.number("maxclients") or sample.setting("maxclients")
    clients = sample.number("connected_clients")
    if limit and clients / limit >= bounds.clients_share:
        advice = "raise maxclients, or find the client leaking connections (CLIENT LIST)"
        yield Finding(
            WARNING, "clients_near_max", sample.address, f"{clients:.0f} of {limit:.0f}", f"below {bounds.clients_share:.0%}", advice
        )
    if sample.rate("rejected_connections"):
        advice = "raise maxclients, or find the client leaking connections (CLIENT LIST)"
        yield Finding(CRITICAL, "clients_refused", sample.address, "connections are refused", "none", advice)
    if sample.cpu >= bounds.cpu_share:
        advice = "move hot slots away (`pilotfish redis plan`), read from replicas, or look at slow commands"
        yield Finding(WARNING, "cpu_busy", sample.address, f"{sample.cpu:.0%} of a core", f"below {bounds.cpu_share:.0%}", advice)
    if sample.ping_ms >= bounds.ping_ms:
        found = f"{sample.ping_ms:.1f} ms, {sample.ping_max_ms:.1f} at most"
        advice = "see the slow log, `LATENCY DOCTOR`, and the network from here"
        yield Finding(WARNING, "slow_to_answer", sample.address, found, f"below {bounds.ping_ms:g} ms", advice)
    slow = [one for one in sample.slow if one.ms >= bounds.slow_ms and sample.now - one.at <= bounds.slow_window_s]
    if slow:
        longest = max(slow, key=lambda one: one.ms)
        found = f"{len(slow)} in {clock(bounds.slow_window_s)}, the longest {longest.ms:.0f} ms: {longest.command}"
        advice = "a slow command blocks all clients: split it or use a cheaper one (SCAN, UNLINK, ranges)"
        yield Finding(WARNING, "slow_commands", sample.address, found, f"none above {bounds.slow_ms:g} ms", advice)


def _keys(sample: Sample, bounds: Thresholds) -> Iterator[Finding]:
    for key in sample.big:
        if key.bytes >= bounds.big_key_bytes or (key.kind != "string" and key.elements >= bounds.big_key_elements):
            found = f"{key.key}: {key.kind}, {size(key.bytes)}" + (f", {key.elements} elements" if key.kind != "string" else "")
            expected = f"below {size(bounds.big_key_bytes)} and {bounds.big_key_elements} elements"
            advice = "split it into several keys: migrating a large key blocks both nodes"
            yield Finding(WARNING, "big_key", sample.address, found, expected, advice)
