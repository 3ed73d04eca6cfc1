"""Finds the first token, the token counts and errors in a model's response, without keeping it.

Of most events, only the text is measured. The patterns that select the others match JSON keys, which generated text cannot imitate because
its quotes are escaped.
"""

import re
import zlib
from typing import Final

from agent.core.http.head import ResponseHead
from agent.proxy.inference.core import event_stream
from agent.proxy.inference.core.content_size import AUDIO_BYTES_PER_TOKEN, TEXT_KEYS, content_of
from agent.proxy.inference.core.generated_text import GeneratedText
from agent.proxy.inference.core.json_outline import JsonOutline
from agent.proxy.inference.core.text_events import TextParser
from agent.proxy.inference.core.text_size import BYTES_PER_TOKEN
from agent.proxy.inference.core.usage import NESTED_KEYS, Document, ReportedUsage, blames_request, error_of, is_bare_error, member

LINE_BYTES_MAX: Final = 16_384
"""Of a longer line of a stream, only this much is kept."""
INFLATED_BYTES_MAX: Final = 16 * 1024 * 1024
INFLATION_MAX: Final = 64
_TEXT_KEY: Final = rb'"(?:' + TEXT_KEYS + rb')": ?"'
_TOKEN: Final = re.compile(_TEXT_KEY + rb'[^"]|"tool_calls": ?\[ ?\{|"tool_use"|"(?:functionCall|inlineData|executableCode)": ?\{')
_FINISH: Final = re.compile(rb'\[DONE\]|"(?:finish_reason|stop_reason|finishReason|blockReason)": ?"|"message_stop"')
_ERROR_EVENT: Final = re.compile(rb"event: ?(?:error|response\.failed)\s*")
_JSON_LINES: Final = (b"application/x-ndjson", b"application/jsonl", b"application/stream+json")
EVENT_KEYS: Final = NESTED_KEYS | {b"item", b"content_block", b"step"}


def _shows_work(event: Document) -> bool:
    """Whether the event reports reasoning, a tool call or any other output, except the empty start of a text."""
    kind = str(event.get("type") or event.get("event_type"))
    if kind in ("step.start", "step.delta"):
        return member(event, "step").get("type") not in ("model_output", "user_input")
    if kind == "content_block_start":
        return member(event, "content_block").get("type") != "text"
    if kind == "response.output_item.added":
        return member(event, "item").get("type") != "message"
    if member(event, "response"):
        return False
    return kind.startswith("response.") and kind not in ("response.content_part.added", "response.failed")


def _may_report(lines: bytes) -> bool:
    """Whether these lines could hold usage or an error."""
    find = lines.find  # on short bytes, `in` takes several times as long
    has_usage = find(b'okens"') >= 0 or find(b'TokenCount"') >= 0 or find(b'"timings"') >= 0
    return has_usage or find(b"error") >= 0 or find(b"response.failed") >= 0


def is_plain_output(piece: bytes) -> bool:
    """Return whether a piece of a stream has whole lines that show progress, and no end, usage or error."""
    has_data = piece.startswith(b"data:") or b"\ndata:" in piece
    find = piece.find
    is_special = find(b'"ping"') >= 0 or find(b'"stop"') >= 0 or find(b"[DONE]") >= 0
    return has_data and piece.endswith(b"\n") and not (is_special or _may_report(piece))


def _tokens_without_text(line: bytes, cut_bytes: int) -> float:
    """Estimate an event of an unknown API. It may be plain text, audio, or a token that is not recognizable."""
    data = line.removeprefix(b"data:").removeprefix(b" ")
    tokens = sum(content_of(data, len(data) + cut_bytes))
    return max(tokens, 1.0) if data.startswith(b"{") else tokens


class ResponseMeter:
    def __init__(self, streaming: bool, encoding: bytes, *, is_series: bool = False, content_type: bytes = b"") -> None:
        """`streaming` means a stream of events. `is_series` means that any other body may hold several JSON objects."""
        self.streaming = streaming
        self._frames = event_stream.EventStreamReader() if content_type.startswith(event_stream.CONTENT_TYPE) else None
        self.is_sse = streaming and self._frames is None
        self._is_json_lines = content_type.startswith(_JSON_LINES)
        is_series = is_series or self._is_json_lines
        self.events = 0
        """Grows whenever the response makes progress. Keep-alives do not count."""
        self.parser = TextParser()
        self._text = GeneratedText()
        self._cut_bytes = 0
        """How much of the unfinished line was not kept."""
        self.has_token = False
        self.is_between_tokens = False
        """Whether plain output can only add to the text now, so that it may be fed later."""
        self._shows_work = False
        self.failed = False
        """The stream reported an error."""
        self.rejected = False
        """That error blames the request, like a 400."""
        self.is_error_body = False
        """The body is no stream, and holds only an error."""
        self.finished = False
        """The stream completed normally without a token."""
        self.is_interaction = False
        """Whether the request's path is that of Gemini's Interactions API, whose objects need not name their kind."""
        self.response_id = ""
        """The id under which the Responses or Interactions API may have stored the response."""
        self.response_status = ""
        """That response's latest `status`."""
        self.is_background = False
        """The server generates that response whether or not the client stays connected."""
        self._inflater = zlib.decompressobj(wbits=47) if encoding in (b"gzip", b"deflate") else None
        self._readable = self._inflater is not None or encoding in (b"", b"identity")
        self._bytes = 0
        self._start = b""
        """The first `LINE_BYTES_MAX` of a body that is no stream."""
        self._audio_tokens = 0.0
        """Of a socket's messages."""
        self._unknown_tokens = 0.0
        """Of the events without text before the first known token."""
        self._usage = ReportedUsage()
        self._in_error_event = False
        """An `event:` line has announced an error, whose data says who is to blame."""
        self._line = b""
        """The start of a stream's unfinished line."""
        self._has_document = False
        self._items: list[Document] = []
        """Objects of a series that have yet to be read."""
        self._is_series = is_series
        on_item = self._items.append if is_series else None
        self._outline: JsonOutline | None = None if streaming else JsonOutline(NESTED_KEYS, on_item)
        """Reads the whole body, or a stream's line that exceeds `LINE_BYTES_MAX`."""

    def feed(self, piece: bytes) -> None:
        if self._inflater is not None and self._readable:
            piece = self._inflate(piece, self._inflater)
        self._bytes += len(piece)
        if self._frames is not None and self._readable:
            try:
                piece = self._frames.lines_of(piece)
            except ValueError:
                self._readable = False
        if not self._readable or not self.streaming:
            self.events += 1
        if not self._readable:
            self.has_token = True
        elif self.streaming:
            self._feed_stream(piece)
            is_plain = self.is_sse and self._inflater is None and not self._in_error_event
            self.is_between_tokens = is_plain and self.has_token and not self._line
        else:
            self.has_token = True
            self._feed_body(piece)

    def feed_plain(self, pieces: bytes) -> None:
        """Count pieces that have passed `is_plain_output`, while `is_between_tokens`."""
        self._bytes += len(pieces)
        self._read_output(pieces)

    def end(self) -> None:
        """The response is complete. Its last line may lack a line break."""
        if self._line and self.streaming:
            self._feed_stream(b"\n")

    def read_message(self, start: bytes, event: Document, size: int) -> None:
        """Read an event that arrived over a WebSocket, given its first bytes, its outline and its size."""
        self._bytes += size
        content = content_of(start, size)
        self._audio_tokens += content.audio
        if event:
            self._read_line(b"data: " + start.replace(b"\n", b""), event, size - len(start), has_audio=content.audio > 0)
        else:
            self._unknown_tokens += content.text

    def _inflate(self, piece: bytes, inflater: zlib._Decompress) -> bytes:
        """A gzip body may have several members, such as one for each event."""
        inflated = bytearray()
        bytes_max = max(min(INFLATION_MAX * len(piece), INFLATED_BYTES_MAX - self._bytes), 0) + 65_536
        while piece and self._readable:
            if inflater.eof:
                inflater = self._inflater = zlib.decompressobj(wbits=47)
            try:
                inflated += inflater.decompress(piece, max(bytes_max - len(inflated), 1))
            except zlib.error:
                self._readable = False
            if inflater.unconsumed_tail or len(inflated) > bytes_max or self._bytes > INFLATED_BYTES_MAX:
                self._readable = False
            piece = inflater.unused_data
        return bytes(inflated)

    def _feed_json_lines(self, piece: bytes) -> None:
        *lines, rest = (self._line + piece).split(b"\n")
        for line in lines:
            kept = line[:LINE_BYTES_MAX]
            self._text.read(kept, self._cut_bytes + len(line) - len(kept))
            self._cut_bytes = 0
        self._line = rest[:LINE_BYTES_MAX]
        self._cut_bytes += len(rest) - len(self._line)

    def _feed_body(self, piece: bytes) -> None:
        if self._is_json_lines:
            self._feed_json_lines(piece)
        if len(self._start) < LINE_BYTES_MAX:
            self._start += piece[: LINE_BYTES_MAX - len(self._start)]
        outline = self._outline
        if outline is not None:
            outline.feed(piece)
            if outline.document is not None and not self._has_document:
                self._has_document = True
                self.is_error_body = is_bare_error(self._items[0] if self._items else outline.document)
            if outline.document is not None and not self._is_series:
                self._outline = None
                self._read_response(outline.document)
        for item in self._items:
            self._read_response(item)
        self._items.clear()

    def _feed_stream(self, piece: bytes) -> None:
        outline = self._outline
        if outline is not None:
            rest_of_line, line_break, piece = piece.partition(b"\n")
            outline.feed(rest_of_line)
            self._cut_bytes += len(rest_of_line)
            if not line_break:
                return
            self._read_line(self._line, outline.document or {}, self._cut_bytes)
            self._line, self._outline = b"", None
        data = self._line + piece
        end = data.rfind(b"\n") + 1
        self._read_lines(data[:end])
        self._line = data[end:]
        if len(self._line) > LINE_BYTES_MAX:
            self._outline = JsonOutline(EVENT_KEYS)
            self._outline.feed(self._line)
            self._cut_bytes = len(self._line) - LINE_BYTES_MAX
            self._line = self._line[:LINE_BYTES_MAX]

    def _read_output(self, lines: bytes) -> None:
        if (texts := self.parser.texts_of(lines)) is not None:
            self.events += len(texts)
            self._text.read_texts(texts)
            return
        for line in lines.split(b"\n"):
            if line.startswith(b"data:"):
                self._read_text(line, 0)

    def _read_lines(self, lines: bytes) -> None:
        if self.has_token and not self._in_error_event and not _may_report(lines):
            self._read_output(lines)
            return
        for line in lines.split(b"\n"):
            if not line.startswith((b"data:", b"error:")):
                self._in_error_event = self._in_error_event or _ERROR_EVENT.fullmatch(line) is not None
            elif not self.has_token or self._in_error_event or _may_report(line):
                outline = JsonOutline(EVENT_KEYS)
                outline.feed(line)
                self._read_line(line, outline.document or {})
            else:
                self._read_line(line, {})

    def _read_line(self, line: bytes, event: Document, cut_bytes: int = 0, *, has_audio: bool = False) -> None:
        """`event` is the outline of the line's JSON, or empty if that is of no interest."""
        if event:
            self._read_response(event)
            self._shows_work = self._shows_work or _shows_work(event)
        error = error_of(event)
        if error is not None or self._in_error_event or line.startswith(b"error:"):  # the last is llama.cpp's
            self._in_error_event = False
            self.failed = True
            self.rejected = self.rejected or blames_request(error or event)
        elif member(event, "response") or member(
            event, "interaction"
        ):  # repeats the request's instructions and tools, which are not tokens
            self.finished = self.finished or event.get("type") in ("response.completed", "response.incomplete", "response.done")
        else:
            has_text = has_audio or self._read_text(line, cut_bytes)
            self.has_token = self.has_token or _TOKEN.search(line) is not None
            if not self.has_token:
                self.finished = self.finished or _FINISH.search(line) is not None
                if not has_text:
                    self._unknown_tokens += _tokens_without_text(line, cut_bytes)

    def _read_text(self, line: bytes, cut_bytes: int) -> bool:
        has_text = self._text.read(line, cut_bytes)
        if has_text or b'"ping"' not in line:
            self.events += 1
        return has_text

    def _read_response(self, document: Document) -> None:
        self._usage.read(document)
        response = member(document, "response") or document
        if response.get("object") == "response" and isinstance(response.get("id"), str):
            self.response_id = response["id"]
            self.response_status = str(response.get("status") or "")
            self.is_background = self.is_background or response.get("background") is True
        interaction = member(document, "interaction") or document
        if interaction.get("object") == "interaction" or (self.is_interaction and isinstance(interaction.get("status"), str)):
            self.response_id = self.response_id or str(interaction.get("id") or "")
            self.response_status = str(interaction.get("status") or "")
            self.finished = self.finished or self.response_status not in ("", "queued", "in_progress", "failed")

    @property
    def is_understood(self) -> bool:
        """Whether the response could be decoded, and held a JSON object or an event of a known kind."""
        if not self._readable:
            return False
        return self.has_output or self.finished or self.failed if self.streaming else self._has_document

    @property
    def audio_tokens(self) -> int:
        """All of the response as if it were audio."""
        return self._bytes // AUDIO_BYTES_PER_TOKEN

    @property
    def size_in_tokens(self) -> int:
        """All of the response as if it were text."""
        return self._bytes // BYTES_PER_TOKEN

    def estimated_tokens_of_any_api(self) -> int:
        """Like `estimated_output_tokens`, but a stream without a known token counts by the text of all its events."""
        if self.has_token or not self.streaming:
            return self.estimated_output_tokens()
        return round(self._unknown_tokens) + self.estimated_output_tokens()

    @property
    def is_generating(self) -> bool:
        """Whether the Responses or Interactions API last reported the response as unfinished."""
        return self.response_status in ("queued", "in_progress") and not self.failed

    @property
    def has_output(self) -> bool:
        """Whether there was a token, or an earlier sign of work, such as a tool that the provider runs."""
        return self.has_token or self._shows_work

    @property
    def input_tokens(self) -> int | None:
        """As the server reported them, including cached ones."""
        return self._usage.input

    @property
    def output_tokens(self) -> int | None:
        return self._usage.output

    @property
    def reports_one_choice(self) -> bool:
        return self._usage.is_per_choice

    @property
    def cached_tokens(self) -> int | None:
        return self._usage.cached

    def estimated_output_tokens(self) -> int:
        """Estimate the output from the text and audio that have passed."""
        if not self._readable:
            return self._bytes // BYTES_PER_TOKEN
        if self.streaming or self._text.tokens:
            return self._text.tokens + round(self._audio_tokens)
        return round(sum(content_of(self._start, self._bytes)))


def meter_for(head: ResponseHead, *, is_series: bool = False) -> ResponseMeter:
    """Return a meter for the response's content type and encoding."""
    content_type = (head.get(b"content-type") or b"").lower()
    encoding = (head.get(b"content-encoding") or b"").lower()
    streaming = content_type.startswith((b"text/event-stream", event_stream.CONTENT_TYPE))
    return ResponseMeter(streaming, encoding, is_series=is_series, content_type=content_type)
