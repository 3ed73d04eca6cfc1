"""Collaboration rooms: Yjs documents that clients edit over WebSocket.

An agent relays its clients' edits like presence: through the room's owner, from memory, and without retries. A relayed edit names the
lifetime of the room's content, so it cannot enter a room that was deleted or erased meanwhile. Storage brings whatever is not relayed: a
new room's first edit, updates above 16 KiB, and lost broadcasts.

Agents relay and save on a common `clock`, so that an owner commits the edits of many rooms together. A flush, the first edit after a pause,
and an edit that cannot be relayed save at once.

Presence passes through the room's owner to the agents with participants, and to one agent of every other replica.
"""
