"""Benchmarks of document storage and replication."""
