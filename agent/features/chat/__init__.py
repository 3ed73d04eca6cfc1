"""Personas, their conversations and memories, stored as documents."""
