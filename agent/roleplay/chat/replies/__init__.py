"""Streams a reply: `live` holds its text at the owner and checkpoints it, and `token_feeds` brings its tokens to watchers.

A reply costs two durable writes, and one more for each checkpoint. Clocks must agree within a few seconds. A stopped reply keeps all the
text that readers in the stop's region have received, because the owner accepts no more tokens while it stores the stop. The deletion of an
unfinished reply wins over whatever another region writes to it concurrently.

- While nobody watches a live reply, the owner holds the writer's request, and answers it when it wants the tokens
  (`chat/replies/live.py`). Otherwise the SDK gathers them for up to 25 ms, and for a busy owner until its next tick of 100 ms
  (`runtime/token_clock.py`). They go to the owner's memory (`chat/replies/token_batches.py`), and from there to the readers
  (`chat/replies/token_feeds.py`). The owner stores the text every three seconds, and at the end.
"""
