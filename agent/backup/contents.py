"""Unpacks a backup and checks that this build can load every section."""

import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path
from typing import IO

import msgspec

from agent.backup import encryption, migrations, store_reader
from agent.backup.archive import FRAME_BYTES_MAX, BackupError, Kind, Manifest, read_frames
from agent.consensus.hierarchy.core.part import GlobalPart, regional_registry
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.registry import SnapshotError
from agent.documents.storage import sqlite
from agent.fleet.coordinator.store.interfaces import Entry
from agent.runtime import scratch


@dataclass
class Contents:
    manifest: Manifest
    state: Machine | None = None
    coordinator: list[Entry] | None = None
    documents: Path | None = None
    inventory: store_reader.Inventory | None = None
    is_encrypted: bool = False

    @property
    def global_state(self) -> GlobalPart | None:
        part = self.state.parts.get("global") if self.state is not None else None
        return part if isinstance(part, GlobalPart) and part.applied else None


@contextmanager
def _plaintext(path: Path, identity: Path | None) -> Iterator[IO[bytes]]:
    with path.open("rb") as file:
        if not encryption.is_encrypted(file):
            yield file
            return
        with tempfile.TemporaryFile() as decrypted:
            encryption.decrypt(file, decrypted, identity)
            decrypted.seek(0)
            yield decrypted


@contextmanager
def unpack(path: Path, progress: Callable[[Kind, int], None], identity: Path | None = None) -> Iterator[Contents]:
    """Verify a file and yield its contents, using a temporary directory. Raises BackupError or OSError."""
    with scratch.directory() as folder, _plaintext(path, identity) as file:
        sections: dict[Kind, Path] = {}
        stored = migrations.frames_of_plain_store(file) if migrations.is_plain_store(file) else read_frames(file.read)
        for kind, frames in groupby(stored, lambda frame: frame[0]):
            with sections.setdefault(kind, folder / kind.name).open("ab") as section:
                for _, payload in frames:
                    progress(kind, section.write(payload))
        try:
            contents = _load(sections)
        except (msgspec.MsgspecError, ValueError, SnapshotError) as error:
            raise BackupError(f"cannot load the backup: {error}") from None
        with path.open("rb") as original:
            contents.is_encrypted = encryption.is_encrypted(original)
        yield contents


def _load(sections: dict[Kind, Path]) -> Contents:
    if Kind.MANIFEST not in sections:
        raise BackupError("the backup has no manifest")
    contents = Contents(msgspec.json.decode(sections[Kind.MANIFEST].read_bytes(), type=Manifest))
    if path := sections.get(Kind.STATE):
        contents.state = Machine(regional_registry())
        with path.open("rb") as file:
            contents.state.restore(iter(lambda: file.read(FRAME_BYTES_MAX), b""))
    if path := sections.get(Kind.COORDINATOR):
        contents.coordinator = msgspec.json.Decoder(Entry).decode_lines(path.read_bytes())
    if path := sections.get(Kind.DOCUMENTS):
        sqlite.restore(path, path.parent)  # checks the database's integrity and format
        path.unlink()
        contents.documents = path.parent / sqlite.FILE_NAME
        with store_reader.of_file(contents.documents) as reader:
            contents.inventory = reader.inventory()
    return contents
