"""Finds the first token and the token counts in a model's response, without parsing or keeping it.

The patterns match JSON keys. Generated text cannot imitate them, because its quotes are escaped.
"""

import re
import zlib
from typing import Final

from agent.core.inference.prompt import BYTES_PER_TOKEN

OVERLAP_BYTES: Final = 64
"""Kept from the previous piece, so that a key split between two pieces is found."""
INFLATED_BYTES_MAX: Final = 16 * 1024 * 1024
INFLATION_MAX: Final = 64
_TOKEN: Final = re.compile(
    rb'"(?:content|text|delta|refusal|reasoning|reasoning_content|thinking|partial_json|arguments)": ?"[^"]'
    rb'|"tool_calls": ?\[ ?\{|"tool_use"'
)
_ERROR: Final = re.compile(
    rb'\n(?:event: ?(?:error|response\.failed)\r?\n|error:|data: ?\{ ?"(?:error": ?[{"]|(?:type|object)": ?"error"))'
)
_REJECTION: Final = re.compile(rb'"code": ?"?4(?!08|29)\d\d\b|"invalid_request_error"')
_FINISH: Final = re.compile(rb'\[DONE\]|"(?:finish|stop)_reason": ?"|"(?:message_stop|response\.(?:completed|incomplete))"')
_NO_TOKEN: Final = re.compile(rb'\ndata: ?\[DONE\]|"delta": ?\{(?:"content": ?"")?\}')
"""The events that close an OpenAI-style stream."""
_COUNT: Final = re.compile(
    rb'"((?:prompt|input|completion|output|cached|cache_\w{4,8}_input)_tokens|(?:cache|prompt|predicted)_n)": ?(\d{1,9})'
)


def _closing_events(data: bytes, after: int) -> int:
    if b"DONE]" not in data and b"{}" not in data and b'""}' not in data:
        return 0
    return sum(found.end() > after for found in _NO_TOKEN.finditer(data))


class ResponseMeter:
    def __init__(self, streaming: bool, encoding: bytes) -> None:
        self.streaming = streaming
        self.has_token = False
        self.failed = False
        """The stream reported an error before its first token."""
        self.rejected = False
        """That error blames the request, like a 400."""
        self.finished = False
        """The stream completed normally without a token."""
        self._inflater = zlib.decompressobj(wbits=47) if encoding in (b"gzip", b"deflate") else None
        self._readable = self._inflater is not None or encoding in (b"", b"identity")
        self._tail = b"\n"
        self._bytes = self._events = 0
        self._counts: dict[bytes, int] = {}

    def feed(self, piece: bytes) -> None:
        if self._inflater is not None and self._readable:
            piece = self._inflate(piece, self._inflater)
        self._bytes += len(piece)
        if not self._readable:
            self.has_token = True
            return
        tail = self._tail
        data = tail + piece
        self._tail = data[-OVERLAP_BYTES:]
        if self.has_token:
            self._events += data.count(b"\ndata:", max(len(tail) - 5, 0)) - _closing_events(data, len(tail))
        elif not self.streaming:
            self.has_token = True
        elif (token := _TOKEN.search(data)) is not None:
            self.has_token = True
            self._events = 1 + data.count(b"\ndata:", token.end()) - _closing_events(data, token.end())
        elif self.failed or _ERROR.search(data):
            self.failed = True
            self.rejected = self.rejected or _REJECTION.search(data) is not None
        elif _FINISH.search(data):
            self.finished = True
        if b'_tokens"' in data or b'_n"' in data:
            self._counts.update((name, int(count)) for name, count in _COUNT.findall(data))

    def _inflate(self, piece: bytes, inflater: "zlib._Decompress") -> bytes:
        try:
            piece = inflater.decompress(piece, max(min(INFLATION_MAX * len(piece), INFLATED_BYTES_MAX - self._bytes), 0) + 65_536)
        except zlib.error:
            self._readable = False
        if inflater.unconsumed_tail or self._bytes > INFLATED_BYTES_MAX:
            self._readable = False
        return piece

    @property
    def input_tokens(self) -> int | None:
        """As the server reported them, including cached ones."""
        count = self._counts.get
        if (tokens := count(b"prompt_tokens")) is not None:
            return tokens
        if (tokens := count(b"input_tokens")) is not None:  # Anthropic leaves out the cached ones
            return tokens + count(b"cache_read_input_tokens", 0) + count(b"cache_creation_input_tokens", 0)
        return None if (tokens := count(b"prompt_n")) is None else tokens + count(b"cache_n", 0)

    @property
    def output_tokens(self) -> int | None:
        return self._first(b"completion_tokens", b"output_tokens", b"predicted_n")

    @property
    def cached_tokens(self) -> int | None:
        return self._first(b"cached_tokens", b"cache_read_input_tokens", b"cache_n")

    def estimated_output_tokens(self) -> int:
        """A stream has about one event per token."""
        return max(self._events, int(self.has_token)) if self.streaming and self._readable else self._bytes // BYTES_PER_TOKEN

    def _first(self, *names: bytes) -> int | None:
        return next((self._counts[name] for name in names if name in self._counts), None)
