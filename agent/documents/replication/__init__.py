"""Streams change logs between replicas.

For each partition, connected owners subscribe to each other's logs (`streams`). A `sender` serves a subscription from the log, or from a
snapshot (`snapshot_reader`) if the log no longer reaches back far enough. A `receiver` logs what arrives, and `partitions.snapshots`
installs a
complete one. The `replicator` of each format also exchanges reports, from which a replica knows how stale it may be. Only `network`
runs on the event loop; the rest runs on the storage thread and returns the messages to send.

Leaders connect to two hubs in their region, and hubs to every other region. Relaying needs no failover, but a hub can receive a change once
from each of its peers. A full inbox slows its senders.
"""
