"""Reads the chat exports of other products, for `pilotfish documents import-chats`."""
