"""Works out what a user has said from the transcript that a chat client resends with each request. It does no I/O.

`alignment` states the principles, and returns the changes that make a stored chat agree with a transcript. `messages` holds both sides,
and `continuation` finds the transcript's place in the chat. `scaffolding` and `differences` explain what else differs, and `side_calls`
finds the requests that are no part of a chat. `prompts` reads a request, with the help of `roles` and `closings`.
"""
