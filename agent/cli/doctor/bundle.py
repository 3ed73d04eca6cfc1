"""Writes the support bundle: diagnostics, metrics and the log's tail, with secrets removed."""

import io
import json
import re
import tarfile
import time
from collections.abc import Mapping
from ipaddress import IPv6Address
from pathlib import Path
from typing import Any, Final

LOG_BYTES: Final = 512 * 1024
"""How much of the end of a log is included."""
_NAMES: Final = r"authorization|cookie|passw|passphrase|pwd|secret|token|(?:api|access|private|secret)[-_]?key|credential|signature"
_QUOTED: Final = r"""\\"(?:(?!\\").)*|"(?:[^"\\\r\n]|\\.)*|'[^'\r\n]*|\[[^\]\r\n]*"""
_HEADER: Final = re.compile(
    # Match to the end of the line, since cookies and auth parameters come in lists. A quote ends the match, unless it opens a parameter
    # value.
    rf"""(?i)((?:authorization|cookie)\\?["']?\s*[:=]\s*)(?:{_QUOTED}|(?:(?<==)\\?["'][^"']*["']|[^"'\r\n])+)"""
)
_SECRET: Final = re.compile(
    rf"""(?i)((?:{_NAMES})[\w-]{{0,60}}\\?["']?\s*[:=]\s*|--[\w-]{{0,60}}(?:{_NAMES})[\w-]{{0,60}}\s+)(?:{_QUOTED}|[^\s"',;}}&]+)"""
)
_IN_URL: Final = re.compile(r"(://[^/\s:@]*:)[^@\s/]+@")
_IN_QUERY: Final = re.compile(r"""(?i)([?&](?:sig|key|code|auth)=)[^&\s"'\\]+""")
"""Names that are secret only in a query: Azure signed URLs, Google keys and OAuth codes."""
_JWT: Final = re.compile(r"\beyJ[\w-]{8,4000}\.[\w-]{8,8000}\.[\w-]*")
_PEM: Final = re.compile(
    r"(?:-----BEGIN [A-Z ]*PRIVATE KEY-----.*?|\A[\w+/=\s]*)-----END [A-Z ]*PRIVATE KEY-----|-----BEGIN [A-Z ]*PRIVATE KEY-----.*",
    re.DOTALL,
)
_NAME: Final = re.compile(rf"(?i){_NAMES}|^keys$|keyring")
_V4: Final = re.compile(r"\b(?!127\.0\.0\.1\b|0\.0\.0\.0\b)\d{1,3}(?:\.\d{1,3}){3}\b")
_V6: Final = re.compile(r"(?<![\w:.])[0-9a-fA-F]{0,4}(?::[0-9a-fA-F]{0,4}){2,7}(?![\w:])")


def hidden(value: Any, secret: bool = False) -> Any:
    """Redact JSON-like data: strings that have a secret's name, or look like a secret, become ``***``."""
    if isinstance(value, Mapping):
        return {key: hidden(item, secret or _NAME.search(str(key)) is not None) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [hidden(item, secret) for item in value]
    if not isinstance(value, str):
        return value
    return "***" if secret else without_secrets(value)


def without_secrets(text: str) -> str:
    """Passwords, tokens, cookies and private keys become ``***``, in JSON, headers, URLs, commands and plain text."""
    text = _IN_QUERY.sub(r"\1***", _IN_URL.sub(r"\1***@", text))
    text = _JWT.sub("***", _PEM.sub("*** private key ***", text))
    return _SECRET.sub(_starred, _HEADER.sub(_starred, text))


def _starred(found: re.Match[str]) -> str:
    value = found[0][len(found[1]) :]
    opening = next((mark for mark in ('\\"', '"', "'", "[") if value.startswith(mark)), "")
    return f"{found[1]}{opening}***"


class AddressAliases:
    """Replaces IP addresses with stable aliases such as ``address-1``."""

    def __init__(self) -> None:
        self._known: dict[str, str] = {}

    def hide(self, text: str) -> str:
        text = _V4.sub(lambda found: self._name(found[0]), text)
        return _V6.sub(lambda found: self._name(found[0]) if _is_v6(found[0]) else found[0], text)

    def _name(self, address: str) -> str:
        return self._known.setdefault(address.lower(), f"address-{len(self._known) + 1}")


def _is_v6(text: str) -> bool:
    try:
        return not IPv6Address(text).is_loopback
    except ValueError:  # for example a time of day
        return False


def tail(path: Path) -> str:
    """Read the end of a log from a line boundary, since a partial line could escape redaction. Raises OSError."""
    with path.open("rb") as file:
        begin = file.seek(0, 2) - LOG_BYTES
        file.seek(max(begin, 0))
        if begin > 0:
            file.readline()
        return file.read().decode("utf-8", "replace")


def pack(target: Path, files: Mapping[str, object], anonymous: bool) -> None:
    """Write the redacted files as text or JSON to a .tar.gz that only its owner can read. Raises OSError."""
    names = AddressAliases()
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name, content in files.items():
            text = without_secrets(content) if isinstance(content, str) else json.dumps(hidden(content), indent=1, default=str)
            data = (names.hide(text) if anonymous else text).encode()
            entry = tarfile.TarInfo(f"pilotfish-doctor/{name}")
            entry.size, entry.mtime, entry.mode = len(data), int(time.time()), 0o600
            archive.addfile(entry, io.BytesIO(data))
    target.touch()
    target.chmod(0o600)  # the file may already have existed
    target.write_bytes(packed.getvalue())
