"""Copies documents between cells: a moving user's, and the characters and lore that all cells share."""
