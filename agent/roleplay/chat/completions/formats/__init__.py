"""Codecs between other wire formats and Chat Completions, in which a turn is stored and the model is called. They do no I/O.

| Format                 | Request             | Reply             |
|------------------------|---------------------|-------------------|
| OpenAI's Responses API | `responses_request` | `responses_reply` |
| Anthropic's Messages   | `messages_request`  | `messages_reply`  |

A member that Chat Completions cannot express is refused by name. One that neither format defines, such as `min_p`, is for the model's
server, and passes unchanged.
"""
