"""Search by meaning. The `embedder` turns texts into vectors, and the `indexer` stores those of messages and memories in the background.

Vectors are derived data: each replica computes its own, and keeps them in its table of index terms (`vector_rows`). A search embeds its
query once, and compares it with the vectors of an active user in memory (`vector_cache`).
"""
