"""Listeners and client connections."""
