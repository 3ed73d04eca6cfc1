"""Handles the requests for personas, conversations and replies at their owner.

`user_chats` lists and searches a user's conversations across personas.
"""
