"""Routing to shard owners."""
