"""Scripted responses of model servers, and a client for them."""

import json

import httpx

STREAM_HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
END = b"0\r\n\r\n"
ROLE = b'data: {"choices":[{"delta":{"role":"assistant","content":""}}]}\n\n'


def chunk(data):
    return b"%x\r\n%b\r\n" % (len(data), data)


def token(text):
    return b"data: %b\n\n" % json.dumps({"choices": [{"delta": {"content": text}}]}).encode()


def stream(*texts, usage=None):
    """A whole OpenAI-style response. `usage` is (input, output)."""
    events = [ROLE, *map(token, texts)]
    if usage:
        events.append(b'data: {"choices":[],"usage":{"prompt_tokens":%d,"completion_tokens":%d}}\n\n' % usage)
    return STREAM_HEAD + b"".join(map(chunk, [*events, b"data: [DONE]\n\n"])) + END


def chat_body(*texts, model="small", system="Be brief."):
    turns = [{"role": ("user", "assistant")[index % 2], "content": text} for index, text in enumerate(texts)]
    return {"model": model, "stream": True, "messages": [{"role": "system", "content": system}, *turns]}


def model_client(agent, **options):
    return httpx.Client(base_url=agent.url, headers={"Host": "llm"}, timeout=60, trust_env=False, **options)
