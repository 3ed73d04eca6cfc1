"""Conflict-free replicated documents: entries, merging, operations and rendering.

A document is a set of immutable *entries*, one SQL row each: a register value, a set member, an event, a replica's counter total or a Yjs
update. A *change* adds entries and removes those that it replaces. Changes apply in causal order, so a version vector is implied by its
*heads*, the changes on which no other depends. Changes, versions and session tokens carry only heads, and so do not grow as replicas come
and go.

Each collection has a version vector. An entry that the vector covers but the store lacks was removed, so most removals need no tombstone.
Counter totals and compacted Yjs updates incorporate older entries, so removing them, or a document, leaves one tombstone. Tombstones stay,
because a restored backup may still hold what they deleted. The exception is a document whose every version had a time to live, since any
copy of it expires by itself. Each replica drops that tombstone once two rounds of reports show that all replicas have it, and that this one
has everything that they wrote before they did.

A put gives every value a new entry, which a concurrent removal cannot cover. A replica that knows no other keeps the unchanged entries,
so two stores that began apart merge their fields by the time of each one's last change. A write's stamp is its wall time, or one more
than the document's latest stamp, so a fast clock affects only the documents that it writes. A replica limits its wall time to five
seconds beyond the median of the replicas' steady clocks.
"""
