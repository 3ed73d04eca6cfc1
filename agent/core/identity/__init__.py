"""Workload identity: configuration and authorization rules."""
