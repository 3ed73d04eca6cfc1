"""The error raised for invalid wire data."""

from typing import Final

REASONS: Final = (
    "truncated",
    "malformed",
    "unsupported",
    "out_of_bounds",
    "too_large",
    "checksum",
    "label",
    "not_encrypted",
    "not_decrypted",
    "replayed",
)
"""Reasons for rejecting wire data:

- `truncated`: it ends too early.
- `malformed`: invalid msgpack, LZW or framing.
- `unsupported`: the frame type is not allowed there.
- `out_of_bounds`: a field is missing, mistyped or out of range.
- `too_large`: a size, count or decompressed size exceeds its limit.
- `checksum`: the CRC does not match.
- `label`: it belongs to another cluster.
- `not_encrypted`: plaintext although keys are set, or encrypted although none are.
- `not_decrypted`: no key decrypts it.
- `replayed`: it was received before.
"""


class WireError(Exception):
    """Rejected wire data. `reason`, one of `REASONS`, is a metric label. `text` is the human-readable detail."""

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(f"{reason}: {text}")
        self.reason = reason
        self.text = text
