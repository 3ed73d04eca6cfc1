"""Serves personas as models, in OpenAI's chat completions format.

`api` authenticates a request and relays the model's response. `turn` does the storage work around it: it finds the chat that the transcript
continues (`alignment`), recalls what is relevant (`prompt`), and stores the new messages (`chat_writer`) and the reply (`recorder`).
The package uses chats as an application does, through the SDK, so it also runs on an agent without a store.
"""
