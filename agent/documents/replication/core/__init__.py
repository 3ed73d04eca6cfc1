"""Causal clocks, wire messages and progress tracking for document replication.

A session token's entry is satisfied once its partition has applied it. A write's token is one entry. Beyond 16, a read commits an empty
change that stands for them all. A cause or an entry that is still missing after the replica has synced with all others was lost, and is no
longer awaited. Listings merge the owners' feeds, so a cursor has 32 revisions. Every partition gets its own copy of an erasure request, and
later keeps it in a local archive.

Reports relay every replica's heads, and the latest report that it had received from each other replica. Holding those heads proves that
we have its writes up to that time on our own clock, which gives bounded staleness.
"""
