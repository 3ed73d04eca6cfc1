"""Causal clocks, wire messages and progress tracking for document replication."""
