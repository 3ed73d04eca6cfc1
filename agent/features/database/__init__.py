"""The PostgreSQL shard router."""
