"""Decodes a compressed body for plugins, within a size limit."""

import zlib
from typing import Final

_GZIP_OR_ZLIB: Final = 32 + zlib.MAX_WBITS
_GZIP_MAGIC: Final = 0x1F
ENCODINGS: Final = (b"gzip", b"x-gzip", b"deflate")


class UnreadableBody(Exception):
    """The body has an unknown encoding, or is corrupt."""


class BodyTooLarge(Exception):
    """The decoded body exceeds its limit."""


class Inflater:
    """Decodes one body. Raises `UnreadableBody` or `BodyTooLarge`."""

    def __init__(self, content_encoding: bytes | None) -> None:
        encoding = (content_encoding or b"identity").lower()
        if encoding != b"identity" and encoding not in ENCODINGS:
            raise UnreadableBody(f"its Content-Encoding is {encoding[:40].decode('latin-1')}, expected gzip, deflate or none")
        self._member = zlib.decompressobj(_GZIP_OR_ZLIB) if encoding in ENCODINGS else None
        self._may_be_raw = encoding == b"deflate"
        """Until the first byte: some senders leave out the zlib header (RFC 9110 section 8.4.1.2)."""

    def feed(self, data: bytes, bytes_max: int) -> bytes:
        """Return the next decoded bytes. A gzip body may have several members (RFC 1952 section 2.2)."""
        if self._member is None:
            return data
        if self._may_be_raw and data:
            self._may_be_raw = False
            has_header = data[0] & 0x0F == zlib.DEFLATED or data[0] == _GZIP_MAGIC
            if not has_header:
                self._member = zlib.decompressobj(-zlib.MAX_WBITS)
        decoded = bytearray()
        while data:
            if self._member.eof:
                self._member = zlib.decompressobj(_GZIP_OR_ZLIB)
            try:
                decoded += self._member.decompress(data, bytes_max + 1 - len(decoded))
            except zlib.error:
                raise UnreadableBody("its compressed data is corrupt") from None
            if len(decoded) > bytes_max:
                raise BodyTooLarge
            data = self._member.unused_data
        return bytes(decoded)

    def whole(self, data: bytes, bytes_max: int) -> bytes:
        """Decode a complete body."""
        decoded = self.feed(data, bytes_max)
        if data and self._member is not None and not self._member.eof:
            raise UnreadableBody("its compressed data is incomplete")
        return decoded
