"""Estimates the tokens in a response of any API, from its text and audio. Keys, IDs and numbers are not tokens."""

import re
from typing import Final, NamedTuple

from agent.proxy.inference.core.text_size import BYTES_PER_TOKEN, escape_overhead

AUDIO_BYTES_PER_TOKEN: Final = 1200
"""At 25 tokens a second, this is within a factor of two for both MP3 at 128 kbit/s and 16-bit PCM at 24 kHz."""
TEXT_KEYS: Final = rb"content|text|delta|refusal|reasoning|reasoning_content|thinking|partial_json|arguments"
_TEXT_KEY: Final = re.compile(TEXT_KEYS + rb"|response|token|transcript|generated_text|generation|completion|outputText|input")
_STRING: Final = re.compile(rb'"((?:[^"\\]++|\\.)*+)"?(\s*:)?')
_ENCODED: Final = re.compile(rb"[A-Za-z0-9+/=\\]{128,}+")
_NON_LATIN: Final = re.compile(rb"\\u(?!00)")
_PROSE: Final = re.compile(rb"[ \x80-\xff]|\\[nu]")
_JSON_START: Final = re.compile(rb"\s*(?:data:\s*)?[\[{]")
_CONTROL: Final = re.compile(rb"[\x00-\x08\x0e-\x1f]")


class Content(NamedTuple):
    """In tokens."""

    text: float
    audio: float


class Strings(NamedTuple):
    texts: list[bytes]
    encoded_bytes: int


def strings_of(data: bytes) -> Strings:
    """Return the values in JSON that look like generated text, and the size of those in base64."""
    texts = []
    encoded_bytes = 0
    key = b""
    for value, colon in _STRING.findall(data):
        if colon:
            key = value
        elif _ENCODED.fullmatch(value) is not None and _NON_LATIN.search(value) is None:
            encoded_bytes += len(value)
        elif value and (_TEXT_KEY.fullmatch(key) is not None or (key != b"model" and _PROSE.search(value) is not None)):
            texts.append(value)
    return Strings(texts, encoded_bytes)


def content_of(start: bytes, size: int) -> Content:
    """Estimate from the first bytes of a body or a socket's message, which has `size` bytes in all."""
    if not start:
        return Content(0.0, 0.0)
    if _CONTROL.search(start) is not None:
        return Content(0.0, size / AUDIO_BYTES_PER_TOKEN)
    if _JSON_START.match(start) is None:
        return Content(size / BYTES_PER_TOKEN, 0.0)
    texts, encoded_bytes = strings_of(start)
    text = sum(map(text_bytes, texts)) / BYTES_PER_TOKEN
    scale = size / len(start)
    return Content(scale * text, scale * 0.75 * encoded_bytes / AUDIO_BYTES_PER_TOKEN)


def text_bytes(value: bytes) -> int:
    """Return about the size of a JSON string in UTF-8."""
    return len(value) - escape_overhead(value)
