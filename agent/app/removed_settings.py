"""The settings that the last release accepted and this one does not."""

from typing import Final

REMOVED_SETTINGS: Final = {
    "AccessLog": {"queue_max": "up to 10,000 lines are queued"},
    "AheadConfig": {
        "at_once": "up to 32 prefetches run at once",
        "bytes": "up to 16 MiB are prefetched per second",
        "fetches": "up to 500 objects are prefetched per second",
        "keep": "a prefetched object counts as wasted after 30 s",
        "mib_price": "a prefetch must save 10 ms for each MiB",
    },
    "Announcement": {"zone": "an announced service is in `agent.zone`"},
    "ApiConfig": {
        "head_bytes_max": "a request's line and headers may have 16 KiB",
        "keep_alive": "an idle connection is closed after two minutes",
        "pipeline_max": "a connection may pipeline 128 requests",
        "watch_buffer": "each watcher has a buffer of 64 KiB",
    },
    "Balance": {"ewma_decay": "the time constant is 10 s"},
    "Breaker": {"slow_rate": "the breaker opens when half of the calls are slow"},
    "CachePolicy": {
        "release_max": "requests that cannot share a response all go to the upstream, within `limits` and `concurrency`",
        "waiters_max": "up to 1,024 requests wait for one fill",
    },
    "ClusterWarm": {"peers_timeout": "the agent waits a third of `timeout` for a peer", "size": "the agent fetches up to 16 MiB"},
    "CoherenceConfig": {
        "beat": "the heartbeat is 500 ms, or a quarter of the shorter horizon if that is less",
        "stream_entries": "the stream keeps about 100,000 invalidations",
    },
    "Concurrency": {"rtt_window": "the minimum latency is measured every minute", "window": "the limit is recalculated every 500 ms"},
    "ConsensusTiming": {"request": "a command or read without a timeout of its own has 5 s"},
    "CoordinatorConfig": {"agents_max": "the coordinator accepts 20,000 agents"},
    "DatabaseRebalance": {"tolerance": "a shard's load may exceed the mean by a quarter"},
    "Hedge": {"delay_min": "a hedge waits at least 5 ms"},
    "HierarchyTiming": {"sync": "freshness is confirmed every two heartbeats"},
    "HotConfig": {"keys": "up to 64 keys are hot; raise `rate` to have fewer", "renew": "hot objects are refreshed every 2 s"},
    "HttpLimits": {
        "header_count_max": "a message may have 128 headers, or one for each 256 bytes of `head_bytes_max` if that is more",
        "target_bytes_max": "a target may have 16 KiB, or half of `head_bytes_max` if that is more",
    },
    "InsightsConfig": {"contain_retry_storms": "retry storms are always contained"},
    "Listen": {"backlog": "the kernel queues up to 4,096 connections"},
    "NamespaceConfig": {"weight": "`data_type` decides the weight"},
    "ObjectsConfig": {
        "behind_entries_max": "the write-behind queue takes up to 10,000 values, within `behind_bytes_max`",
        "fill_lease": "a lease lasts 10 s, unless the request sets `lease`",
        "fill_wait": "a caller waits 5 s, unless the request sets `wait`",
        "namespaces_max": "up to 256 namespaces need no entry in `objects.namespaces`",
        "promote_after": "an object is copied to L2 after two reads from L3",
        "waiters_max": "up to 10,000 requests wait for loads",
    },
    "Outlier": {
        "ejection_max": "repeated ejections grow to five minutes",
        "success_rate_hosts_min": "endpoints are compared if five have had enough requests",
        "success_rate_stdev": "a success rate is an outlier at 1.9 standard deviations below the mean",
    },
    "PrefetchPolicy": {
        "at_once": "up to 8 prefetches run at once",
        "gap": "a visitor's session ends after five idle minutes",
        "keep": "a prefetched response counts as wasted after 30 s",
    },
    "RecoveryConfig": {
        "signals": "the coordinator acts on `memory`, `descriptors` and `pool`",
        "utilization_max": "the remaining replicas may average 80% of their capacity",
    },
    "RoomsBrowserConfig": {"connections_max": "the listener accepts 16,384 connections"},
    "ServiceLimits": {"idle_max": "up to 4,096 idle connections are kept for each endpoint"},
    "TierConfig": {
        "breaker": "a node's breaker opens within a second, and probes at least every 5 s",
        "connections_max": "the agent opens up to two connections to each node",
        "in_flight_max": "up to 1,024 calls are in flight",
    },
}
"""By the name of the section's struct, since one section can appear at many paths: the fixed behaviour that replaces each setting."""
