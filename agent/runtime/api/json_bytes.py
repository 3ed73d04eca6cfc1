"""Encodes and decodes bytes in JSON, as UTF-8 or base64."""

import base64
import binascii


def bytes_json(name: str, data: bytes) -> dict[str, str]:
    """Return `{name: text}` for valid UTF-8, otherwise `{name_base64: …}`."""
    try:
        return {name: data.decode("utf-8")}
    except UnicodeDecodeError:
        return {name + "_base64": base64.b64encode(data).decode("ascii")}


def from_base64(text: str) -> bytes | None:
    """Decode base64, or return None if it is invalid."""
    try:
        return base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError):
        return None
