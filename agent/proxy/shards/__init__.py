"""Routing requests to shard owners, and admitting them there."""
