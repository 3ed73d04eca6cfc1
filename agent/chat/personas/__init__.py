"""Names a persona's documents (`ids`), and chooses the partition whose owner serves a request (`routing`).

A popular persona must not become one partition's work, so whatever concerns one user lies in that user's partition. Versions before 0.4
look for everything in the persona's partition, so a cluster keeps that `layout` until none of them is left.
"""
