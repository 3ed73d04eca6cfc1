"""Yjs collaboration rooms, stored and replicated as documents."""
