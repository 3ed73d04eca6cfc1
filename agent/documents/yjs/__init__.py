"""The server's half of Yjs, the CRDT behind rooms. Nothing here does I/O.

Each client numbers what it inserts with its own clock. An *update* carries *blocks* of such insertions, and the ranges of clocks that
have been deleted. `encoding` and `blocks` read that format, and `update` validates and merges whole updates.

A server need not know the order of the content, because clients work it out. So a `replica` keeps each client's blocks as they were
encoded, in `runs` of a few kilobytes, and its deletions as `ranges`. That is enough to tell what a peer lacks, and to drop deleted text.

Only three things need the order, which `content` computes: reading a room as JSON, returning it to a version (`restore`), and limiting
the depth of its shared types (`nesting`). `awareness` is presence, and `messages` is the WebSocket protocol around it all.
"""
