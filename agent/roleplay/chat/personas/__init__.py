"""Names a persona's documents (`ids`), and chooses the partition whose owner serves a request (`routing`).

A popular persona must not become one partition's work, so whatever concerns one user lies in that user's partition.
"""
