"""Storage format 1, behind the interfaces `Store` and `Replicator`, and its upgrade to partitions.

Stores of 0.2.0, and PostgreSQL without `cluster`, have one log, which agents extend under an advisory lock. One agent replicates it, in
frames `documents.1`. In format 2, every owner replicates, in frames `documents.2`.

After an upgrade, every partition inherits the old vectors and revision. Replicas may upgrade at different points, and exchange the
difference as snapshots.
"""
