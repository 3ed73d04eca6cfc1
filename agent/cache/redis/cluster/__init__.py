"""Redis Cluster topology, diagnostics and rebalancing logic. No I/O."""
