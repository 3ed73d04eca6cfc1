"""Encrypts backups to public keys, in the age format. It needs the `age` extra. Functions raise BackupError or OSError."""

import io
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, Any, Final

from agent.backup.archive import BackupError

MAGIC: Final = b"age-encryption.org/"
ARMOR: Final = b"-----BEGIN AGE ENCRYPTED FILE-----"
_X25519_IDENTITY: Final = "AGE-SECRET-KEY-1"
_ONLY_X25519: Final = "post-quantum, SSH and plugin keys are not supported"


def _pyrage() -> Any:
    try:
        import pyrage
    except ImportError:
        raise BackupError("encrypted backups need pyrage: install Pilotfish with its `age` extra") from None
    return pyrage


class _ChunkReader:
    """A file for pyrage to read. It keeps the exception that pyrage would turn into its own."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self.error: BaseException | None = None
        self._chunks = filter(None, chunks)
        self._current = io.BytesIO()

    def read(self, size: int) -> bytes:
        if data := self._current.read(size):
            return data
        try:
            self._current = io.BytesIO(next(self._chunks, b""))
        except BaseException as error:
            self.error = error
        return self._current.read(size)


class _CheckedWriter:
    """A file for pyrage to write. It keeps the first error, so that none is lost in pyrage's last flush."""

    def __init__(self, file: IO[bytes]) -> None:
        self.error: OSError | None = None
        self._file = file

    def write(self, data: bytes) -> int:
        try:
            self._file.write(data)
        except OSError as error:
            self.error = self.error or error
        return len(data)

    def flush(self) -> None:
        """The file's owner flushes it."""


def parse_recipients(keys: Sequence[str]) -> list[object]:
    if not keys:
        return []
    pyrage = _pyrage()
    try:
        return [pyrage.x25519.Recipient.from_str(key) for key in keys]
    except pyrage.RecipientError:  # the message omits the text, which may be a private key
        raise BackupError(f"--recipient: expected an X25519 public key: age1 and 58 more characters; {_ONLY_X25519}") from None


def encrypt(chunks: Iterator[bytes], target: IO[bytes], recipients: list[object]) -> None:
    reader, writer = _ChunkReader(chunks), _CheckedWriter(target)
    _pyrage().encrypt_io(reader, writer, recipients)
    if error := reader.error or writer.error:
        raise error


def is_encrypted(file: io.BufferedReader) -> bool:
    return file.peek(len(ARMOR)).startswith((MAGIC, ARMOR))


def decrypt(source: IO[bytes], target: IO[bytes], identity_file: Path | None) -> None:
    if identity_file is None:
        raise BackupError("the backup is encrypted: name the file with its private key in --identity")
    pyrage = _pyrage()
    lines = map(str.strip, identity_file.read_text(errors="replace").splitlines())
    try:
        identities = [pyrage.x25519.Identity.from_str(line) for line in lines if line.startswith(_X25519_IDENTITY)]
    except pyrage.IdentityError:
        identities = []
    if not identities:
        raise BackupError(f"{identity_file}: expected a private key that starts with {_X25519_IDENTITY}; {_ONLY_X25519}")
    try:
        pyrage.decrypt_io(source, target, identities)
    except (pyrage.DecryptError, OSError) as error:
        raise BackupError(f"cannot decrypt the backup: {error}") from None
