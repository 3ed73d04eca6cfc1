"""Separates a statement's literals from its shape, so that statements that differ only in values share a plan."""

from typing import Final

_QUOTE: Final = 39
_DOUBLE_QUOTE: Final = 34
_DOLLAR: Final = 36
_BACKSLASH: Final = 92


def _is_word(byte: int) -> bool:
    return 97 <= byte <= 122 or 65 <= byte <= 90 or 48 <= byte <= 57 or byte == 95 or byte >= 128


def _comment_end(sql: bytes, start: int) -> int:
    """The position after the comment at `start`; 0 if none starts there, and -1 if it does not end."""
    size = len(sql)
    at = start + 2
    if at > size:
        return 0
    if sql[start] == 45 and sql[start + 1] == 45:
        while at < size and sql[at] != 10 and sql[at] != 13:
            at += 1
        return at
    if sql[start] != 47 or sql[start + 1] != 42:
        return 0
    depth = 1
    while at + 1 < size:
        if sql[at] == 42 and sql[at + 1] == 47:
            depth -= 1
            at += 2
            if depth == 0:
                return at
        elif sql[at] == 47 and sql[at + 1] == 42:
            depth += 1
            at += 2
        else:
            at += 1
    return -1


def string_end(sql: bytes, start: int, escapes: bool) -> int:
    """The position after the string whose opening quote is at `start`, or -1."""
    size = len(sql)
    at = start + 1
    while at < size:
        byte = sql[at]
        at += 1
        if byte == _BACKSLASH and escapes:
            at += 1
        elif byte == _QUOTE:
            if at == size or sql[at] != _QUOTE:
                return at
            at += 1
    return -1


def _identifier_end(sql: bytes, start: int) -> int:
    """The position after the identifier whose opening quote is at `start`, or 0.

    ORMs quote every name. Compiled, this loop costs much less than a call of `bytes.find`.
    """
    size = len(sql)
    at = start + 1
    while at < size:
        if sql[at] == _DOUBLE_QUOTE:
            return at + 1
        at += 1
    return 0


def _has_escapes(sql: bytes, quote: int) -> bool:
    return quote > 0 and sql[quote - 1] | 32 == 101 and (quote == 1 or not (_is_word(sql[quote - 2]) or sql[quote - 2] == _DOLLAR))


def extract(sql: bytes, values: list[bytes | None], offsets: list[int] | None = None) -> bytes:
    """Append the integer and string literals to `values` and their positions to `offsets`, and return the shape, without comments.

    The shape is empty if the statement needs a real lexer: dollar signs or continued strings.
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
            escapes = _has_escapes(sql, start)
            at = string_end(sql, start, escapes)
            if at < 0 or after_string:
                return b""
            value = sql[start + 1 : at - 1].replace(b"''", b"'")
            parts.append(sql[copied : start + 1])
            if escapes and b"\\" in value.replace(b"\\\\", b""):
                parts.append(b"\\")  # only doubled backslashes are decoded, so a plan that needs this value must not be shared
                start = -1 - len(values)
            elif escapes:
                value = value.replace(b"\\\\", b"\\")
                start -= 1
            values.append(value)
            copied = at
            if offsets is not None:
                offsets.append(start)
        elif byte == _DOUBLE_QUOTE:
            at = _identifier_end(sql, start)
            if at == 0:
                return b""
        elif byte == 0 or byte == _DOLLAR:
            return b""
        elif byte == 45 or byte == 47:
            end = _comment_end(sql, start)
            if end < 0:
                return b""
            if end > 0:
                parts.append(sql[copied : start + 2])
                at = copied = end
                continue
        after_string = byte == _QUOTE
    parts.append(sql[copied:])
    return b"\0".join(parts)


def without_comments(data: bytes, start: int, end: int) -> bytes:
    """`data` from `start` on, with the comments in the SQL before `end` emptied. Tracing tools add a new one to each statement."""
    parts: list[bytes] = []
    at = copied = start
    while at < end:
        byte = data[at]
        following = at + 1
        if byte == _QUOTE:
            following = string_end(data, at, _has_escapes(data, at))
        elif byte == _DOUBLE_QUOTE:
            following = _identifier_end(data, at)
        elif byte == _DOLLAR and not (following < end and 48 <= data[following] <= 57):
            break
        elif byte == 45 or byte == 47:
            after = _comment_end(data[:end], at) if data[following] == 45 or data[following] == 42 else 0
            if after < 0:
                break
            if after > 0:
                parts.append(data[copied:at] + (b"--" if byte == 45 else b"/**/"))
                following = copied = after
        if following <= at:
            break
        at = following
    parts.append(data[copied:])
    return b"".join(parts)
