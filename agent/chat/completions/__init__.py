"""Serves personas as models, in OpenAI's chat completions format.

`api` authenticates a request. `turn` has the owner begin the turn, which stores the new messages and returns what to recall. `model_call`
adds that to the request (`prompt`) within what the model accepts (`context_limits`). `relay` passes the response to the client, and to
the `recorder`, which ends the turn.
"""
