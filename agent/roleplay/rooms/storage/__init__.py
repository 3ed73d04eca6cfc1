"""Stores rooms and their versions in documents."""
