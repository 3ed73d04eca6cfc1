"""Copies documents between cells: a moving user's, and the characters and lore that all cells share.

The target of a move builds the search index and the vectors again. Entity tags change, and event destinations may get a document's present
state again. A scene's current turn times out, and a local scene that was played in a backup region cannot move.
"""
