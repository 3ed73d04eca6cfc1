"""Works out what a user has said from the transcript that a chat client resends with each request. It does no I/O.

`alignment` states the principles, and returns the changes that make a stored chat agree with a transcript. `messages` holds both sides,
and `continuation` finds the transcript's place in the chat. `scaffolding` and `differences` explain what else differs, and `side_calls`
finds the requests that are no part of a chat. `prompts` reads a request, with the help of `roles` and `closings`.

Where two users could send the same request and mean different things, the reading that loses less wins. The conclusions are kept in each
message's metadata:

- `quoted_spans`: a CRC-32 of `content`, then the start and end of each part that recall may quote.
- `client_notes`: what a reply's request has shown about the client, as checksums and counts.
- `forgotten`, `deleted_traces` and `edited_traces`: CRC-32 checksums of removed or replaced text and its sentences. Those of a deleted
  message are with the message that was then the last, and go if its branch or version is deleted. Once no message is left, they are
  in the conversation's metadata.
"""
