"""Storage format 1, behind the interfaces `Store` and `Replicator`, and its upgrade to partitions."""
