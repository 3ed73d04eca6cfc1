"""A turn of a chat, as two operations at the owner of the user's partition.

`begin` recalls the context for the prompt, finds the chat (`recognition`), and stores the user's message and an empty live reply in one
change (`writer`). The reply's last write, in `agent.roleplay.chat.replies`, ends the turn.

These steps reach the store through `calls`, so they also run at the client's own agent, for a prompt that is too large to forward.
"""
