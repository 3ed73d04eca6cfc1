"""Moves documents from a persona's partition to their users' partitions: `mover` carries them over in `parcels`.

A write to the collection `_personas` switches a cluster to this layout. Each partition repeats it before its first dependent change, so log
order tells every replica in time. A move copies entries with their stamps, and then drops them at the source. The target records which
source entries it has received, which makes a repeated or delayed copy harmless, and skips those that an erasure has overtaken. One replica
sweeps, and keeps following the change feed for late writes in the first layout.
"""
