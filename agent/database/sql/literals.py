"""Separates a statement's literals from its shape, so that statements that differ only in values share a plan."""

from typing import Final

_LINE_FEED: Final = 10
_CARRIAGE_RETURN: Final = 13
_SPACE: Final = 32
_DOUBLE_QUOTE: Final = 34
_DOLLAR: Final = 36
_QUOTE: Final = 39
_STAR: Final = 42
_MINUS: Final = 45
_SLASH: Final = 47
_ZERO: Final = 48
_NINE: Final = 57
_UPPER_E: Final = 69
_BACKSLASH: Final = 92
_LOWER_E: Final = 101


def _is_word(byte: int) -> bool:
    """Whether the byte is a letter, a digit, an underscore or part of a non-ASCII character."""
    return 97 <= byte <= 122 or 65 <= byte <= 90 or 48 <= byte <= 57 or byte == 95 or byte >= 128


def _comment_end(sql: bytes, start: int) -> int:
    """The position after the comment at `start`; 0 if none starts there, and -1 if it does not end."""
    size = len(sql)
    at = start + 2
    if at > size:
        return 0
    if sql[start] == _MINUS and sql[start + 1] == _MINUS:
        while at < size and sql[at] != _LINE_FEED and sql[at] != _CARRIAGE_RETURN:
            at += 1
        return at
    if sql[start] != _SLASH or sql[start + 1] != _STAR:
        return 0
    depth = 1
    while at + 1 < size:
        if sql[at] == _STAR and sql[at + 1] == _SLASH:
            depth -= 1
            at += 2
            if depth == 0:
                return at
        elif sql[at] == _SLASH and sql[at + 1] == _STAR:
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
    """Whether the string at `quote` has the prefix E, as a word of its own."""
    if quote == 0:
        return False
    prefix = sql[quote - 1]
    if prefix != _LOWER_E and prefix != _UPPER_E:
        return False
    if quote == 1:
        return True
    before = sql[quote - 2]
    return not _is_word(before) and before != _DOLLAR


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
        if 0 < byte <= _SPACE:
            continue
        if _is_word(byte):
            digits = byte <= _NINE
            while at < size and _is_word(sql[at]):
                digits = digits and sql[at] <= _NINE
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
        elif byte == _MINUS or byte == _SLASH:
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
        elif byte == _DOLLAR and not (following < end and _ZERO <= data[following] <= _NINE):
            break
        elif byte == _MINUS or byte == _SLASH:
            may_open_comment = data[following] == _MINUS or data[following] == _STAR
            after = _comment_end(data[:end], at) if may_open_comment else 0
            if after < 0:
                break
            if after > 0:
                parts.append(data[copied:at] + (b"--" if byte == _MINUS else b"/**/"))
                following = copied = after
        if following <= at:
            break
        at = following
    parts.append(data[copied:])
    return b"".join(parts)
