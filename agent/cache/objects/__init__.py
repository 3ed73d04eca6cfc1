"""The application object cache: agent memory (L1), regional Redis (L2) and global Redis (L3). See docs/guides/objects.md.

HTTP responses and objects share eviction code but have separate stores, which keeps the HTTP hit path short. The adaptive policy
tunes one S3-FIFO structure, because switching between whole policies would move every entry.

The design of coherence:

- Tracking is opt-in. Broadcast tracking sends every write to every agent, so its traffic grows with writes × agents.
- Invalidations share the read connection, so they cannot race with replies.
- Versions have a total order that extends causality, so Redis scripts compare bytes without parsing vectors.
- One stream reader per region keeps cross-region traffic independent of the number of agents.
- Linearizable values bypass the Raft log. Only versions are committed, and reads complete pending writes as in ABD.
"""
