"""Routing decisions for sharded PostgreSQL. PostgreSQL's own parser reads the SQL."""
