"""The HTTP API of documents: its declarations, and the path from any agent to a handler at the partition's owner."""
