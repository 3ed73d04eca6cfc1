"""Wraps packets and streams with the cluster label and encryption.

    packet = [ LABEL length label ] ( frame / sealed )              the label is sealed with it as associated data
    stream = [ LABEL length label ] ( frame / ENCRYPTED length sealed )  so are the five bytes before, and then the label

The label is the cluster name; traffic without the right one is dropped. It prevents accidental merges, while only keys stop
attackers.
"""

import struct
from typing import TYPE_CHECKING, Final

from agent.cluster.swim.errors import WireError
from agent.cluster.swim.replay import ReplayWindow
from agent.cluster.swim.schema import ENCRYPTED, LABEL
from agent.cluster.swim.wire import CRC_BYTES, with_crc

if TYPE_CHECKING:  # avoid importing `cryptography` when no keys are set
    from agent.cluster.swim.keyring import KeyRing

LABEL_BYTES_MAX: Final = 255
SEAL_BYTES: Final = 29
"""Encryption overhead: version, nonce and tag."""
NONCE_START: Final = 1
NONCE_END: Final = 13
"""Position of the nonce in an encrypted frame."""
REPLAY_FRAMES: Final = 8192
"""Covers one to three minutes at 100 packets per second, in at most 2 MB."""
STREAM_BYTES_MAX: Final = 8 * 1024 * 1024
"""Limit on a stream message, both on the wire and decompressed. It fits 10,000 members with maximum metadata."""


class Envelope:
    """Wraps and unwraps this member's packets and streams.

    `accept_plain` and `send_plain` let a running cluster adopt encryption (memberlist's gossip_verify_incoming and _outgoing). First give
    all members the key with both set, then clear `send_plain` everywhere, then `accept_plain`.
    """

    def __init__(
        self,
        label: str = "",
        ring: KeyRing | None = None,
        *,
        accept_plain: bool = False,
        send_plain: bool = False,
        stream_bytes_max: int = STREAM_BYTES_MAX,
        replay_frames: int = REPLAY_FRAMES,
    ) -> None:
        self.label = label.encode()
        if len(self.label) > LABEL_BYTES_MAX:
            raise ValueError(f"a label has at most {LABEL_BYTES_MAX} bytes")
        self.prefix = bytes((LABEL, len(self.label))) + self.label if self.label else b""
        self.ring = ring
        self.accept_plain = accept_plain
        self.send_plain = send_plain
        self.stream_bytes_max = stream_bytes_max
        self._window = ReplayWindow(replay_frames)

    @property
    def sealing(self) -> KeyRing | None:
        """The key ring for outgoing traffic, or None to send plaintext."""
        return None if self.send_plain else self.ring

    @property
    def overhead_bytes(self) -> int:
        """Maximum bytes added to a packet. The core's budget is the datagram size minus this."""
        return len(self.prefix) + (CRC_BYTES if self.sealing is None else SEAL_BYTES)

    def close_packet(self, frame: bytes) -> bytes:
        """Wrap a frame in a datagram. Only plaintext gets a checksum, since encryption adds an authentication tag."""
        ring = self.sealing
        return self.prefix + (with_crc(frame) if ring is None else ring.seal(frame, self.label))

    def open_packet(self, data: bytes) -> bytes:
        """The frame for `wire.decode_packet`. Raises `WireError`."""
        data = self.without_label(data)
        if self.ring is None:
            return data
        try:
            plain = self.ring.open(data, self.label)
        except WireError:
            if not self.accept_plain:
                raise
            return data
        self.see(data)
        return plain

    def see(self, sealed: bytes) -> None:
        """Record a verified frame's nonce. Raises `WireError` on a replay."""
        if not self._window.add(bytes(sealed[NONCE_START:NONCE_END])):
            raise WireError("replayed", "a replayed frame")

    def without_label(self, data: bytes) -> bytes:
        if not data:
            raise WireError("truncated", "an empty packet")
        if self.prefix:
            if not data.startswith(self.prefix):
                raise WireError("label", "another cluster's label, or none")
        elif data[0] == LABEL:
            raise WireError("label", "a label, where this cluster has none")
        return data[len(self.prefix) :]

    def close_stream(self, frame: bytes) -> bytes:
        """Wrap a frame for one direction of a stream, excluding the label."""
        ring = self.sealing
        if ring is None:
            return frame
        header = struct.pack(">BI", ENCRYPTED, len(frame) + SEAL_BYTES)
        return header + ring.seal(frame, header + self.label)
