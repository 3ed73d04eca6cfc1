"""Stores lore and memories (`writes`), and finds them (`recall`) by rank, by text or by a vector."""
