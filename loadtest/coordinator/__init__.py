"""Coordinator benchmarks: failover, placement and shard handover."""
