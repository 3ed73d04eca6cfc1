"""Finds the methods that a POST may stand for. Rails, Laravel, Symfony, Spring and Express take the method from a field `_method`.

Their parsers disagree about unusual input, so the scanners report `ANY_METHOD` for whatever no ordinary client writes. A scanner never
learns that the body has ended, so it reports a value as far as it has arrived.
"""

import re
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

from msgspec.structs import replace

from agent.hooks import RequestView, Scope

ANY_METHOD: Final = "*"
_BLANKS: Final = b" \t\r\n\0"
"""Without its zero bytes, UTF-16 or UTF-32 reads as ASCII."""
_NAME: Final = b"".join(rb"(?:%c|\\u00(?i:%x))" % (letter, letter) for letter in b"_method")
_FIELD: Final = re.compile(rb'"%b":(?:"(?P<method>[^"\\]{0,32})"|"[^"\\]{0,32}\\|[^"n])' % _NAME)
"""The field with a plain value, an escaped one, or one that is neither a string nor null."""
_FIELD_BYTES_MAX: Final = 128

_IGNORED: Final = b"+[]\t\r\n\xef\xbb\xbf"
"""PHP skips spaces before a name, Rack and Express brackets, and Express a byte order mark."""
_TO_SPACES: Final = bytes.maketrans(_IGNORED, b" " * len(_IGNORED))
_ESCAPES: Final = {b"%u00": b"%"} | {b"%%%x" % byte: b"%c" % byte for byte in b" []\xef\xbb\xbf_.method"}
_FORM_FIELD: Final = re.compile(rb"[&;] *+[_.]method(?:=(?P<method>[a-z]{0,32})(?![^&;])|[^\w&;-])")
"""The field with a plain value, or in any other way. PHP reads a dot in a name as an underscore, and ends the name at a zero byte."""

_PART_HEAD_BYTES_MAX: Final = 4096
_PART_HEAD: Final = re.compile(rb"(?:\r\n[\w-]++:[^\0-\x08\x0a-\x1f]*+)++")
_BARE_LINE_END: Final = re.compile(rb"\r[^\n]|(?<!\r)\n")
_PART_NAME: Final = re.compile(rb"(?<!\w)[_.]method(?!\w)")
_ENCODED_NAME: Final = re.compile(rb"(?<!\w)name\s*+(?:\*|=[^;]*=\?)")
"""Tomcat decodes the names of RFC 2231 and RFC 2047."""
_PART_VALUE: Final = re.compile(rb"[A-Za-z]{0,32}")
_PARAMETER: Final = r"""(?:\ *;\ *(?!(?i:[^;]*boundary))[\w-]+=(?:[\w./+-]+|"[^";\\]*"))"""
_MULTIPART: Final = re.compile(
    rf"""(?i:multipart)/(?!(?i:[^;]*boundary))[\w-]+ {_PARAMETER}*
    \ *;\ *boundary=(?!(?i:.*boundary\s*=))(?P<quote>"?)(?P<boundary>[\w'()+./:=?*$~-]{{1,200}})(?P=quote) {_PARAMETER}*""",
    re.VERBOSE | re.ASCII,
)
"""A content type in which every parser finds the same boundary."""
_OTHER_CHARSET: Final = re.compile(r'charset(?!="?(?:utf-?8|us-ascii|iso-8859-|windows-|shift_jis|euc-|gb|big5|koi8))')
"""Java's servers would decode a form from UTF-16 or EBCDIC."""


class _Position(NamedTuple):
    """A place in JSON from which escaped quotes have been removed."""

    depth: int = 0
    is_in_string: bool = False

    def after(self, text: bytes) -> _Position:
        parts = text.split(b'"')
        outside = b"".join(parts[self.is_in_string :: 2])
        opened = outside.count(b"{") + outside.count(b"[")
        closed = outside.count(b"}") + outside.count(b"]")
        has_odd_quotes = len(parts) % 2 == 0
        return _Position(self.depth + opened - closed, self.is_in_string != has_odd_quotes)


class JsonMethodScanner:
    """Finds the top-level `_method` of a JSON body that arrives in pieces, in constant memory."""

    def __init__(self) -> None:
        self._tail = b""
        """The end of the text so far, in which a field may have begun."""
        self._tail_position = _Position()

    def feed(self, piece: bytes) -> set[str]:
        """Return the methods that are named by now, with `ANY_METHOD` for an unusual value. Earlier ones may be left out."""
        text = self._tail + piece.translate(None, _BLANKS)
        text = text.replace(b"\\\\", b"..").replace(b'\\"', b"..")
        methods = set()
        position, start = self._tail_position, 0
        for field in _FIELD.finditer(text):
            position, start = position.after(text[start : field.start()]), field.start()
            if position.depth <= 1 and not position.is_in_string:
                methods.add(_method_of(field["method"]))
        self._tail_position = self._tail_position.after(text[:-_FIELD_BYTES_MAX])
        self._tail = text[-_FIELD_BYTES_MAX:]
        return methods


class UrlencodedMethodScanner:
    """Finds `_method` in a query or form that arrives in pieces, in constant memory."""

    def __init__(self) -> None:
        self._tail = b"&"
        """The last field with its separator, while it is short enough to matter."""

    def feed(self, piece: bytes) -> set[str]:
        """Like `JsonMethodScanner.feed`."""
        text = self._tail + piece.lower()
        for escape, byte in _ESCAPES.items():
            text = text.replace(escape, byte)
        text = text.translate(_TO_SPACES)
        start = max(text.rfind(b"&"), text.rfind(b";"))
        last = text[start + 1 :].lstrip(b" ")
        self._tail = b"&" + last if start >= 0 and len(last) < _FIELD_BYTES_MAX else b""
        return {_method_of(field["method"]) for field in _FORM_FIELD.finditer(text)}


class MultipartMethodScanner:
    """Finds `_method` in a multipart form that arrives in pieces, in constant memory. It skips the contents of other parts."""

    def __init__(self, boundary: bytes) -> None:
        self._delimiter = b"--" + boundary
        self._tail = b""
        """From the delimiter of a part that is still undecided, or where a delimiter may have begun."""

    def feed(self, piece: bytes) -> set[str]:
        """Like `JsonMethodScanner.feed`. A delimiter counts wherever it stands, also after the last part, as it may in PHP."""
        text = self._tail + piece
        self._tail = text[1 - len(self._delimiter) :]
        methods: set[str] = set()
        at = -1
        while ANY_METHOD not in methods and (at := text.find(self._delimiter, at + 1)) >= 0:
            if not self._read_part(text, at + len(self._delimiter), methods):
                self._tail = text[at:]
                break
        return methods

    def _read_part(self, text: bytes, start: int, methods: set[str]) -> bool:
        """Add the method that the part after a delimiter names. Returns False if more of the part is needed."""
        if text.startswith(b"--", start):
            return True
        end = text.find(b"\r\n\r\n", start, start + _PART_HEAD_BYTES_MAX)
        if end < 0:
            begun = text[start:]
            if len(begun) >= _PART_HEAD_BYTES_MAX or _BARE_LINE_END.search(begun) or self._delimiter in begun:
                methods.add(ANY_METHOD)
            return ANY_METHOD in methods
        head = text[start:end]
        unescaped = head.replace(b"\\", b"")
        names = (unescaped + b";" + unquote_to_bytes(unescaped)).lower()
        if _PART_HEAD.fullmatch(head) is None or self._delimiter in head or _ENCODED_NAME.search(names):
            methods.add(ANY_METHOD)
        elif _PART_NAME.search(names):
            return self._read_value(text, end + 4, methods, is_encoded=b"base64" in names)
        return True

    def _read_value(self, text: bytes, start: int, methods: set[str], *, is_encoded: bool) -> bool:
        value = _PART_VALUE.match(text, start)
        assert value is not None, "it may be empty"
        expected = b"\r\n" + self._delimiter
        ending = text[value.end() : value.end() + len(expected)]
        is_plain = expected.startswith(ending) and not is_encoded
        methods.add(_method_of(value[0] if is_plain else None))
        return not is_plain or ending == expected


class UnreadableForm:
    """Stands in for the scanner of a form that servers would read in different ways."""

    def feed(self, piece: bytes) -> set[str]:
        return {ANY_METHOD}


type Scanner = JsonMethodScanner | UrlencodedMethodScanner | MultipartMethodScanner | UnreadableForm


def _method_of(value: bytes | None) -> str:
    return ANY_METHOD if value is None else value.upper().decode("latin-1")


def body_scanners(request: RequestView) -> list[Scanner]:
    """Return a scanner for each way in which a server may read a POST's body. The agent has written its own calls' bodies itself."""
    if request.method.upper() != "POST" or not request.has_body or request.internal:
        return []
    content_type = request.header("content-type") or ""
    lowered = content_type.lower()
    scanners: list[Scanner] = []
    is_untyped = lowered[:1] in ("", ";", ",")  # Rack reads such a body as a form
    if is_untyped or "x-www-form-urlencoded" in lowered:
        scanners.append(UrlencodedMethodScanner())
    if "multipart/" in lowered:
        plain = _MULTIPART.fullmatch(content_type)
        scanners.append(MultipartMethodScanner(plain["boundary"].encode()) if plain else UnreadableForm())
    if scanners and (_OTHER_CHARSET.search(lowered) or _is_compressed(request)):
        scanners.append(UnreadableForm())
    if "/json" in lowered or "+json" in lowered:
        scanners.append(JsonMethodScanner())
    return scanners


def _is_compressed(request: RequestView) -> bool:
    """A scanner gets the decompressed body, whereas Rack and PHP parse the compressed bytes."""
    return (request.header("content-encoding") or "identity").lower() != "identity"


def covers(rule: Scope, request: RequestView) -> bool:
    """Return whether a rule covers a request. Unlike `Scope.covers`, this reads every `_method` in the query, in every spelling."""
    if rule.covers(request):
        return True
    if not rule.methods or request.method.upper() != "POST" or not covers_but_for_method(rule, request):
        return False
    query = request.target.partition("?")[2].encode("latin-1")
    return any(lists_method(rule, method) for method in UrlencodedMethodScanner().feed(query))


def covers_but_for_method(rule: Scope, request: RequestView) -> bool:
    return replace(rule, methods=()).covers(request)


def lists_method(rule: Scope, method: str) -> bool:
    listed = {name.upper() for name in rule.methods}
    return method == ANY_METHOD or method in listed or (method == "HEAD" and "GET" in listed)
