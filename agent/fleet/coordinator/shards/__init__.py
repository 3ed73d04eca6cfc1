"""Shard placement: the leader assigns keys to agents and publishes the shard maps."""
