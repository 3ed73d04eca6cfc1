"""Yjs updates of exact sizes. They edit the text `t`."""

import json

from agent.documents.yjs.blocks import STRING, TYPE, encode_header
from agent.documents.yjs.content import decode, to_json
from agent.documents.yjs.encoding import prefixed, uints
from agent.documents.yjs.update import merge, parse

KIB = 1024
MIB = 1024 * KIB


def insertion(text, client=1, clock=0):
    """Continues the client's earlier text, if `clock` is above 0."""
    left = (client, clock - 1) if clock else None
    return uints(1, 1, client, clock) + encode_header(STRING, left, None, "t", None) + prefixed(text.encode()) + uints(0)


def deletion(start, length, client=1):
    return uints(0, 1, client, 1, start, length)


def merged(*updates):
    return merge(map(parse, updates)).encode()


def nested_arrays(depth, client=1):
    parents = ["arrays", *((client, clock) for clock in range(depth - 1))]
    blocks = [encode_header(TYPE, None, None, parent, None) + uints(0) for parent in parents]
    return uints(1, depth, client, 0) + b"".join(blocks) + uints(0)


def content_bytes(update):
    return parse(update).content_bytes_after({})


def unsaved_bytes(update):
    return parse(update).size


def sized(size, measure=content_bytes, client=1):
    """An insertion for which `measure` returns `size`."""
    length = size
    while excess := measure(update := insertion("x" * length, client)) - size:
        length -= excess
    return update


def text_of(updates):
    return json.loads(to_json(decode(updates), lambda: None)).get("t", "")
