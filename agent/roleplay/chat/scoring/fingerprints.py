"""Identifies a message's text when a client sends it again. Clients trim whitespace, and drop a model's inline reasoning."""

import re
from typing import Final
from zlib import crc32

_TAGS: Final = "(?:\\w+:)?(?:think|thinking|thoughts?|reason|reasoning|reflection|analysis|scratchpad|inner_monologue)"
_START: Final = re.compile(rf"\s*(?:<{_TAGS}>|\[think\]|◁think▷|<\|channel\|?>(?:analysis|thought)|<\|begin_of_thought\|>)", re.IGNORECASE)
_END: Final = re.compile(
    rf"</{_TAGS}>|\[/think\]|◁/think▷|<\|channel\|>final<\|message\|>|<channel\|>|<\|end_of_thought\|>",
    re.IGNORECASE,
)
_DETAILS: Final = re.compile(r"\A\s*<details[^<>]{0,40}\breasoning\b.*?</details>", re.DOTALL)
_ASCII_SPACE: Final = bytes(code for code in range(128) if chr(code).isspace())
_BLOCK: Final = re.compile(rf"<{_TAGS}>", re.IGNORECASE)


def without_reasoning(text: str) -> str:
    """A reply without what the model thought. The prompt may have had the opening tag, and a stopped reply lacks the closing one."""
    if "<" not in text and "[" not in text and "◁" not in text:
        return text
    text = _DETAILS.sub("", text, count=1) if text.lstrip().startswith("<details") else text
    spoken = []
    place = 0
    for end in _END.finditer(text):
        start = _BLOCK.search(text, place, end.start())
        if start is not None:
            spoken.append(text[place : start.start()])
        elif place and not _START.match(text, place):
            spoken.append(text[place : end.start()])
        place = end.end()
    if not _START.match(text, place):
        spoken.append(text[place:])
    return "".join(spoken)


def fingerprint(text: str) -> int:
    """The stored index holds it. If its computation changes, a stored one only fails to match."""
    spoken = without_reasoning(text)
    if spoken.isascii():
        return crc32(spoken.encode().translate(None, _ASCII_SPACE))
    return crc32("".join(spoken.split()).encode())
