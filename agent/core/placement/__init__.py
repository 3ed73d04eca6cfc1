"""Shard placement: hash slots, slices, minimal rebalancing plans and exclusive handovers."""
