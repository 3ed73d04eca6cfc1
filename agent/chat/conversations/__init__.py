"""Stores a conversation as one log of messages, which all its `branches` share.

`api` handles requests at the owner, `conversation_model` edits the document, and `history` reads the selected branch.
`user_chats` lists and searches a user's conversations across personas.
"""
