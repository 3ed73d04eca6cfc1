"""Backup files and offline restore."""
