"""Streams a reply: `live` holds its text at the owner and checkpoints it, and `token_feeds` brings its tokens to watchers.

A reply costs two durable writes, and one more for each checkpoint. Clocks must agree within a few seconds. A stopped reply keeps all the
text that readers in the stop's region have received, because the owner accepts no more tokens while it stores the stop. The deletion of an
unfinished reply wins over whatever another region writes to it concurrently.
"""
