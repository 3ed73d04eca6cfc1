"""Manages the local key ring: fingerprints, file reloads and live changes."""

import base64
import hashlib
import json
import os
from pathlib import Path
from typing import Final

from agent.cluster.config import ClusterConfig
from agent.cluster.status import KeyStatus
from agent.cluster.swim.keyring import KeyRing
from agent.cluster.validate import KEYS_MAX
from agent.core.security import key_bytes
from agent.runtime import atomic_file

FILE_BYTES_MAX: Final = 65_536


def fingerprint(key: bytes) -> str:
    """Return an identifier that does not reveal the key."""
    return hashlib.sha256(b"pilotfish-key:" + key).hexdigest()[:12]


def read_file(path: str) -> tuple[bytes, ...]:
    """Read a JSON list of base64 keys, primary first. Raises OSError or ValueError."""
    with open(path, "rb") as file:
        content = file.read(FILE_BYTES_MAX + 1)
    if len(content) > FILE_BYTES_MAX:
        raise ValueError(f"{path}: expected at most {FILE_BYTES_MAX} bytes")
    try:
        found = json.loads(content)
    except ValueError, RecursionError:
        raise ValueError(f"{path}: is not JSON") from None
    if not isinstance(found, list) or not found or not all(isinstance(key, str) for key in found) or len(found) > KEYS_MAX:
        raise ValueError(f"{path}: expected a list of 1 to {KEYS_MAX} keys in base64")
    return tuple(dict.fromkeys(key_bytes(key) for key in found))


def write_file(path: str, keys: tuple[bytes, ...]) -> None:
    """Write the keys atomically in `read_file`'s format, readable only by the owner. Raises OSError."""
    atomic_file.write(Path(path), json.dumps([base64.b64encode(key).decode() for key in keys]).encode())


class Keys:
    """This agent's keys. `ring` is None in a plaintext cluster. Raises OSError or ValueError if the file is unusable."""

    def __init__(self, config: ClusterConfig) -> None:
        self.path = config.keyring_file
        keys = read_file(self.path) if self.path else tuple(key_bytes(key) for key in config.keys)
        self.ring = KeyRing(keys, os.urandom) if keys else None
        self.inline = frozenset() if self.path else frozenset(map(fingerprint, keys))
        """The fingerprints of the keys that a restart brings back."""
        self._seen = self._file_signature()
        self.last_error = ""

    def fingerprints(self) -> list[KeyStatus]:
        """Describe the keys, primary first."""
        keys = self.ring.keys if self.ring is not None else ()
        return [{"fingerprint": fingerprint(key), "bits": len(key) * 8, "primary": index == 0} for index, key in enumerate(keys)]

    def change(self, operation: str, text: str) -> str:
        """Install, use or remove a key, and return a description for the log.

        `text` is a base64 key or, for use and remove, a fingerprint. Raises ValueError or KeyRingError, or OSError if the ring changed but
        the file could not be written.
        """
        ring = self.ring
        if ring is None:
            raise ValueError("this cluster uses plaintext: it has no keys")
        known = {fingerprint(key): key for key in ring.keys}
        key = known.get(text) or key_bytes(text)
        if operation == "install":
            ring.install(key)
        elif operation == "use":
            ring.use(key)
        elif operation == "remove":
            ring.remove(key)
        else:
            raise ValueError(f"found {operation!r}, expected install, use or remove")
        if self.path:
            write_file(self.path, ring.keys)
            self._seen = self._file_signature()
        return f"{operation} {fingerprint(key)}"

    def take(self, keys: tuple[bytes, ...]) -> bool:
        """Replace the ring's keys, making the first one primary. Return whether anything changed."""
        ring = self.ring
        if ring is None or not keys or ring.keys == keys:
            return False
        for old in ring.keys:
            if old not in keys and old != ring.keys[0]:
                ring.remove(old)
        if keys[0] not in ring.keys and len(ring.keys) == KEYS_MAX:
            ring.remove(ring.keys[-1])
        ring.install(keys[0])
        ring.use(keys[0])
        for old in ring.keys[1:]:
            if old not in keys:
                ring.remove(old)
        for key in reversed(keys):
            ring.install(key)
            ring.use(key)
        return True

    def refresh(self) -> bool:
        """Reload the file if it changed, and return whether the ring did. An invalid file only sets `last_error`."""
        signature = self._file_signature()
        if not self.path or signature == self._seen or not signature:
            return False
        self._seen = signature
        try:
            keys = read_file(self.path)
        except (OSError, ValueError) as error:
            self.last_error = str(error)
            return False
        self.last_error = ""
        return self.take(keys)

    def _file_signature(self) -> tuple[int, ...]:
        try:
            stat = os.stat(self.path) if self.path else None
        except OSError:
            return ()
        return (stat.st_dev, stat.st_ino, stat.st_size, stat.st_mtime_ns) if stat is not None else ()
