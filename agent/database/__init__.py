"""The PostgreSQL shard router. docs/internals/database.md explains the fence that keeps it correct during moves."""
