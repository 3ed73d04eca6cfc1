"""Characters that a backend defines while the agents run. Each is a document, so every region serves it, and erasure covers a user's own.

`api` stores them, and `catalog` finds them for the completions endpoint.
"""
