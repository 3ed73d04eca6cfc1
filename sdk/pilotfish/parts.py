"""A reply's parts other than its text, such as reasoning and tool calls. The agent uses this module too.

The list only grows: by a new part, or by more `text` in the last one. So one number, its *length*, tells how much of it a reader has. Each
part counts 1, plus the code points of its `text`. Parts travel as *pieces*: one with a `type` starts a part; any other extends the last.
"""

from collections.abc import Iterable, Sequence
from typing import Any

Part = dict[str, Any]


def length_of(pieces: Iterable[Part]) -> int:
    return sum(("type" in piece) + len(piece.get("text", "")) for piece in pieces)


def last_pieces(pieces: Sequence[Part], length: int) -> list[Part]:
    """The end of some parts or pieces, with at most this length."""
    found = []
    for piece in reversed(pieces):
        if length <= 0:
            break
        own_length = length_of([piece])
        found.append(piece if own_length <= length else {"text": piece["text"][-length:]})
        length -= own_length
    return found[::-1]


def joined(parts: Iterable[Part], pieces: Iterable[Part]) -> list[Part]:
    """The parts, extended by the pieces. The arguments stay unchanged."""
    result = list(parts)
    for piece in pieces:
        if "type" in piece:
            result.append(piece)
        else:
            result[-1] = {**result[-1], "text": result[-1].get("text", "") + piece["text"]}
    return result


def interleaved(text: str, parts: Iterable[Part]) -> list[Part]:
    """The parts and the text between them, in the order of their writing."""
    result: list[Part] = []
    start = 0
    for part in parts:
        if between := text[start : part["at"]]:
            result.append({"type": "text", "text": between})
            start += len(between)
        result.append({name: value for name, value in part.items() if name != "at"})
    if rest := text[start:]:
        result.append({"type": "text", "text": rest})
    return result
