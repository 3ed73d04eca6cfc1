"""Streams changes and snapshots between replicas."""
