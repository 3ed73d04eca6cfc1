"""Separates a statement's literals from its shape, so that statements that differ only in values share a plan."""

from typing import Final

_QUOTE: Final = 39
_DOUBLE_QUOTE: Final = 34
_DOLLAR: Final = 36


def _is_word(byte: int) -> bool:
    return 97 <= byte <= 122 or 65 <= byte <= 90 or 48 <= byte <= 57 or byte == 95 or byte >= 128


def extract(sql: bytes, values: list[bytes | None], offsets: list[int] | None = None) -> bytes:
    """Append the integer and string literals to `values` and their positions to `offsets`, and return the shape.

    The shape is empty if the statement needs a real lexer: comments, backslashes, dollar signs or continued strings.
    """
    parts: list[bytes] = []
    size = len(sql)
    at = copied = 0
    after_string = False
    while at < size:
        start = at
        byte = sql[at]
        at += 1
        if 0 < byte <= 32:
            continue
        if _is_word(byte):
            digits = byte <= 57
            while at < size and _is_word(sql[at]):
                digits = digits and sql[at] <= 57
                at += 1
            if digits:
                parts.append(sql[copied:start])
                values.append(sql[start:at])
                copied = at
                if offsets is not None:
                    offsets.append(start)
        elif byte == _QUOTE:
            at = sql.find(b"'", at) + 1
            while 0 < at < size and sql[at] == _QUOTE:
                at = sql.find(b"'", at + 1) + 1
            if at == 0 or after_string:
                return b""
            value = sql[start + 1 : at - 1]
            if b"\\" in value:
                return b""
            parts.append(sql[copied : start + 1])
            values.append(value.replace(b"''", b"'"))
            copied = at
            if offsets is not None:
                offsets.append(start)
        elif byte == _DOUBLE_QUOTE:
            at = sql.find(b'"', at) + 1
            if at == 0:
                return b""
        elif byte == 0 or byte == _DOLLAR or ((byte == 45 or byte == 47) and sql[start : at + 1] in (b"--", b"/*")):
            return b""
        after_string = byte == _QUOTE
    parts.append(sql[copied:])
    return b"\0".join(parts)
