"""Scenes, ordered by consensus and stored as documents."""
