"""Streams a reply: `live` holds its text at the owner and checkpoints it, and `token_feeds` brings its tokens to watchers."""
