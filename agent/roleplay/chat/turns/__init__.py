"""A turn of a chat, as two operations at the owner of the user's partition.

`begin` reads the chat's latest turns, recalls the context for the prompt, and stores the user's message and an empty live reply in one
change. A backend says where its turn belongs (`questions`), and a chat client's transcript shows it (`recognition`, `writer`).
The reply's last write, in `agent.roleplay.chat.replies`, ends the turn.

These steps reach the store through `calls`, so they also run at the client's own agent, for a prompt that is too large to forward.
"""
