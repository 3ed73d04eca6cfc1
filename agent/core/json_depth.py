"""Limits the nesting and the number of values of JSON text before it is decoded.

The decoders stop only when the C stack is nearly full, after tens of thousands of levels. Recursive Python code, clients and agents
on Python 3.11 stop at about 1,000, and compiled code has no recursion check.
"""

import re
from itertools import accumulate
from typing import Final

BODY_DEPTH_MAX: Final = 900
"""Of a request body. It leaves room for the reader's own call stack, and for the response or export around a stored value."""
_OPEN: Final = ord("[")
_AS_ARRAYS: Final = bytes.maketrans(b"{}", b"[]")
_OTHER_BYTES: Final = bytes(byte for byte in range(256) if byte not in b'[]{}"')
_CHUNK_BYTES: Final = 512
_VALUE_START: Final = re.compile(rb"""(?:[^"\[{,]++|"(?:[^"\\]++|\\.)*+")*+[\[{,]""", re.DOTALL)
"""Up to the next bracket or comma outside strings."""


def is_deeper(text: bytes, levels: int) -> bool:
    """Whether arrays and objects are nested more than `levels` deep. The text need not be valid JSON."""
    if len(text) <= levels:
        return False
    marks = text.translate(_AS_ARRAYS, _OTHER_BYTES)
    if marks.count(b"[") <= levels:
        return False
    if b"\\" in text:
        marks = text.replace(b"\\\\", b"..").replace(b'\\"', b"..").translate(_AS_ARRAYS, _OTHER_BYTES)
    brackets = b"".join(marks.replace(b'""', b"").split(b'"')[::2])
    depth = 0
    for start in range(0, len(brackets), _CHUNK_BYTES):
        chunk = brackets[start : start + _CHUNK_BYTES]
        opened = chunk.count(b"[")
        if depth + opened > levels and depth + max(accumulate(1 if byte == _OPEN else -1 for byte in chunk)) > levels:
            return True
        depth += 2 * opened - len(chunk)
    return False


def count_values(text: bytes, count_max: int) -> int:
    """About how many values the text has. Counting stops just above `count_max`."""
    count = position = 0
    while count <= count_max and (found := _VALUE_START.match(text, position)):
        count, position = count + 1, found.end()
    return count


def check_body_depth(body: bytes) -> None:
    """Raises ValueError."""
    if is_deeper(body, BODY_DEPTH_MAX):
        raise ValueError(f"it is nested more than {BODY_DEPTH_MAX} levels deep")
