"""An agent's side of sharding: it follows the coordinator's shard maps, and hands its shards over."""
