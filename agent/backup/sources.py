"""Identifies the stores that a backup was taken from, by its contents. All calls block."""

import hashlib
import secrets
from collections.abc import Iterable, Iterator
from pathlib import Path

from msgspec import MsgspecError, Struct, json

from agent.backup import store_reader
from agent.backup.archive import BackupError, Kind, Manifest, read_frames
from agent.consensus.machine.registry import SnapshotError
from agent.consensus.machine.snapshot import read_header
from agent.fleet.coordinator.peers import SECRET
from agent.fleet.coordinator.store.interfaces import Entry
from agent.runtime import scratch

Frame = tuple[Kind, bytes]


class Source(Struct):
    """Names a backup's stores. A restored store keeps its name, and one that starts empty gets another."""

    sections: dict[str, str] = {}
    replicas: set[str] = set()
    """Two document stores with a common history share one of these IDs."""

    def covers(self, older: Source) -> bool:
        """Whether this backup holds every store that the older one does."""
        has_documents = not older.replicas or not self.replicas.isdisjoint(older.replicas)
        return has_documents and older.sections.items() <= self.sections.items()


class Inspector:
    """Learns a backup's manifest and source from the frames that pass through it."""

    def __init__(self) -> None:
        self.manifest = Manifest(created=0.0, build="", agent="")
        self.source = Source()

    def watch(self, frames: Iterable[Frame]) -> Iterator[Frame]:
        """Yield the frames unchanged. Raises BackupError."""
        for kind, payload in frames:
            try:
                self._note(kind, payload)
            except (MsgspecError, ValueError, SnapshotError) as error:
                raise BackupError(f"the backup is damaged: {error}") from None
            yield kind, payload

    def _note(self, kind: Kind, payload: bytes) -> None:
        sections = self.source.sections
        if kind == Kind.MANIFEST:
            self.manifest = json.decode(payload, type=Manifest)
        elif kind == Kind.STATE and "state" not in sections:
            sections["state"] = f"{self.manifest.group} {read_header([payload]).origin}"
        elif kind == Kind.COORDINATOR:
            entry = json.decode(payload, type=Entry)
            if entry.key == SECRET:
                sections["coordinator"] = hashlib.sha256(entry.value).hexdigest()[:16]
            elif "coordinator" not in sections:  # an emptied store has no secret, and matches no other
                sections["coordinator"] = secrets.token_hex(8)

    def note_documents(self, reader: store_reader.StoreReader) -> None:
        """Add the document store. Its region counts, since a collection may be restricted to it."""
        self.source.sections["documents"] = reader.region
        self.source.replicas = reader.replica_ids()


def extracting_documents(frames: Iterable[Frame], store: Path) -> Iterator[Frame]:
    """Yield the frames, and write their documents to a new file."""
    for kind, payload in frames:
        if kind == Kind.DOCUMENTS:
            with store.open("ab") as file:
                file.write(payload)
        yield kind, payload


def source_of(path: Path) -> Source | None:
    """Read a file's source. Returns None if the file is encrypted or unreadable."""
    inspector = Inspector()
    try:
        with path.open("rb") as file, scratch.directory(path.parent) as folder:
            store = folder / "documents"
            for _ in inspector.watch(extracting_documents(read_frames(file.read), store)):
                pass
            if store.exists():
                with store_reader.of_file(store) as reader:
                    inspector.note_documents(reader)
    except BackupError, OSError:
        return None
    return inspector.source
