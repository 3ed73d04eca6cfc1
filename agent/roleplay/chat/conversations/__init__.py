"""Stores a conversation as one log of messages, which all its `branches` share.

`conversation_model` edits the document, and `history` reads the selected branch.
"""
