"""Serves personas as models, in OpenAI's chat completions format. `formats` translates two others to and from that.

`api` takes a request through the steps of `pipeline`, and `turn` holds its state. `model_call` shrinks a prompt that the model refuses.
`relay` passes the response to the client, and to the `recorder`, which ends the turn.

A turn is two operations at the owner of the user's partition. Paths are below `agent/roleplay/chat`.

1. The client's agent checks the key and reads the request (`completions/api.py`). It sends the messages to the owner
   (`completions/turn.py`), which begins the turn (`turns/begin.py`) once its queue admits it (`admission.py`).
2. The owner searches the user's index in its memory, for the chats that the transcript may continue (`search/context_api.py`).
3. It takes the end of the most likely chat from memory (`turns/recognition.py`), and works out what is new, edited or deleted
   (`transcripts/alignment.py`).
4. It stores the user's message and an empty live reply in one change (`turns/api.py`). Meanwhile it ranks the passages to quote,
   and returns them after the commit. Edits and deletions that the transcript shows are changes of their own (`turns/writer.py`).
5. The client's agent assembles the prompt (`prompts/assemble.py`), and hands the request to its own proxy, without a socket
   (`completions/model_call.py`). Each event goes to the client in the callback that has received it from the model
   (`completions/relay.py`), without being parsed. A busy agent reads the model's socket only every 100 ms after the first token
   (`agent/proxy/inference/token_joiner.py`).
6. When the owner wants the text, for a checkpoint or a watcher, the agent parses the events and writes them into the live reply
   (`completions/recorder.py`). The last write ends the turn, and the client's last event waits for it.
7. The owner adds both messages to the index in its memory (`search/word_cache.py`). It updates the stored index when a chat has
   gained more than 32 messages, or after an edit.

An active user's words, vectors and messages are in one cache, which follows every commit (`indexes/scope_cache.py`), so a turn
reads no message back. On PostgreSQL, each stored change takes two: one reads the partitions' positions, and one writes.

Steps 2 to 4 run on the client's agent, as ordinary requests to the owner, if the prompt exceeds 1 MiB.
"""
