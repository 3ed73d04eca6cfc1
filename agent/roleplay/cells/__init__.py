"""Joins several clusters, called cells, into one installation in which each user is stored once.

A *name* is the first segment of a user's ID, a conversation, a document's ID, a room or a scene. It selects a partition, and has one
*home* cell. The partition's owner keeps the name's home beside its data, so a request for a user at home takes no further step. The owner
sends any other request to the name's cell. Only owners talk to other cells. A *detached* chat's whole ID is a name too.

- `directory` decides and finds homes.
- `routing` takes requests there, and merges the reads that span cells.
- `moves` changes a home, and copies characters and lore to every cell.

`agent.documents.cells` connects the cells' stores.
"""
