"""Conflict-free replicated documents: entries, merging, operations and rendering.

Each collection has a version vector. An entry that the vector covers but the store lacks was removed, so most removals need no tombstone.
Counter totals and compacted Yjs updates incorporate older entries, so removing them, or a document, leaves one tombstone. Tombstones stay,
because a restored backup may still hold what they deleted. The exception is a document whose every version had a time to live, since any
copy of it expires by itself. Each replica drops that tombstone once two rounds of reports show that all replicas have it, and that this one
has everything that they wrote before they did.
"""
