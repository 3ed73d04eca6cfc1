"""Collaboration rooms: Yjs documents that clients edit over WebSocket."""
