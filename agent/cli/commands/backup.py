"""`pilotfish backup`: save a running agent's data, verify a file, or restore it for a stopped agent."""

import argparse
import json
import os
import re
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final

from agent.backup import encryption
from agent.backup.archive import BackupError, Kind, read_frames
from agent.cli import coordinator_client
from agent.cli.admin_client import Admin, AdminError, add_admin
from agent.runtime import atomic_file

if TYPE_CHECKING:
    from agent.backup.contents import Contents

SECTIONS: Final = ("state", "coordinator", "documents")
DATED_NAME: Final = re.compile(r"pilotfish-\d{8}T\d{6}\.\d{6}Z\.backup")
PROGRESS_S: Final = 1.0


def _database_url(text: str) -> str:
    """`${NAME}` stands for an environment variable, which keeps a password out of the process list."""
    if not (text.startswith("${") and text.endswith("}")):
        return text
    name = text[2:-1]
    if not os.environ.get(name):
        raise argparse.ArgumentTypeError(f"the environment variable {name} is not set")
    return os.environ[name]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    actions = parser.add_subparsers(dest="action", required=True)
    save = actions.add_parser("save", help="download a backup from a running agent or coordinator", conflict_handler="resolve")
    save.add_argument("file", type=Path, help="the file to write, or a directory for a file named after the time")
    coordinator_client.add_arguments(save)
    add_admin(save)
    save.add_argument("--coordinator", help="use the coordinator's API at these comma-separated URLs instead of --admin")
    save.add_argument("--server-id", default="", metavar="ID", help="the SPIFFE ID that the coordinator's certificate must have")
    save.add_argument("--documents", type=Path, metavar="DIR", help="read this `documents.data` directory instead; it may be in use")
    save.add_argument("--keep", type=int, metavar="N", help="with a directory: afterwards, delete all but the newest N backups")
    save.add_argument("--stale", action="store_true", help="save the local replica without asking a quorum")
    save.add_argument("--recipient", action="append", default=[], metavar="KEY", help="encrypt to this age public key; repeatable")
    erasures = actions.add_parser("erasures", help="only update the list of erased subjects beside the backups, as `save` does")
    erasures.add_argument("directory", type=Path, help="the backups' directory")
    add_admin(erasures)
    source = erasures.add_mutually_exclusive_group()
    source.add_argument("--documents", type=Path, metavar="DIR", help="read this `documents.data` directory instead; it may be in use")
    source.add_argument(
        "--postgres",
        action="append",
        type=_database_url,
        metavar="URL",
        help="read this server of `documents.postgres` instead; repeatable",
    )
    repeat = actions.add_parser("repeat-erasures", help="make a restored PostgreSQL store's owners repeat the erasures that it lacks")
    repeat.add_argument("file", type=Path, help="the list of erasures")
    repeat.add_argument(
        "--postgres",
        action="append",
        type=_database_url,
        required=True,
        metavar="URL",
        help="each server of `documents.postgres`, in order",
    )
    verify = actions.add_parser("verify", help="check a backup and list its contents; exit 1 if it cannot be restored")
    verify.add_argument("file", type=Path, help="backup file")
    restore = actions.add_parser("restore", help="install a backup for a stopped agent")
    restore.add_argument("file", type=Path, help="backup file")
    restore.add_argument("-c", "--config", type=Path, required=True, help="the agent's configuration")
    restore.add_argument("--force", action="store_true", help="move existing data aside")
    restore.add_argument("--global", dest="restore_global", action="store_true", help="also recreate the global group; in one region only")
    restore.add_argument("--only", action="append", choices=SECTIONS, help="restore only this section; repeatable")
    restore.add_argument("--erasures", type=Path, metavar="FILE", help="the erasures to repeat (default: erasures.jsonl beside the backup)")
    for reader in (verify, restore):
        reader.add_argument("--identity", type=Path, metavar="FILE", help="the age private key of an encrypted backup")


def run(args: argparse.Namespace) -> int:
    actions = {"save": _save, "erasures": _save_erasures, "repeat-erasures": _repeat_erasures, "verify": _verify, "restore": _restore}
    try:
        return actions[args.action](args)
    except (BackupError, AdminError, coordinator_client.CoordinatorError, OSError) as error:
        print(f"pilotfish backup {args.action}: {error}", file=sys.stderr)
        return 1


class Progress:
    """Reports on standard error when a section starts, and then every second."""

    def __init__(self, verb: str) -> None:
        self.sizes: Counter[str] = Counter()
        self._verb = verb
        self._due = 0.0

    def __call__(self, kind: Kind, size: int) -> None:
        if kind == Kind.MANIFEST:
            return
        name = kind.name.lower()
        starts = name not in self.sizes
        self.sizes[name] += size
        if starts or time.monotonic() >= self._due:
            self._due = time.monotonic() + PROGRESS_S
            print(f"{self._verb} {name}" + ("" if starts else f": {self.sizes[name] / 2**20:.1f} MiB"), file=sys.stderr)


def _save(args: argparse.Namespace) -> int:
    path: Path = args.file
    if args.keep is not None and (args.keep < 1 or not path.is_dir()):
        print("pilotfish backup save: --keep needs an existing directory and a count of at least 1", file=sys.stderr)
        return 2
    if not args.coordinator and (args.token_file or args.certificate or args.authorities or args.server_id):
        print("pilotfish backup save: token and TLS options need --coordinator; --admin uses $PILOTFISH_ACCESS_TOKEN", file=sys.stderr)
        return 2
    if args.documents and (args.coordinator or args.stale):
        print("pilotfish backup save: --documents excludes --coordinator and --stale", file=sys.stderr)
        return 2
    if path.is_dir():
        path /= f"pilotfish-{datetime.now(UTC):%Y%m%dT%H%M%S.%f}Z.backup"
    elif not path.parent.is_dir() or (path.exists() and not path.is_file()):
        raise BackupError(f"{path}: expected a regular file in an existing directory")
    recipients = encryption.parse_recipients(args.recipient)
    route = "/backup?stale=true" if args.stale else "/backup"
    download: AbstractContextManager[IO[bytes]]
    if args.documents:
        from agent.backup.local_documents import archive_of

        download = archive_of(args.documents, None if recipients else path.parent)
    elif args.coordinator:
        download = coordinator_client.client(args, args.server_id).download(f"/v1{route}")
    else:
        download = Admin(args.admin).download(route)
    progress = Progress("saving")
    omitted: list[str] = []
    with atomic_file.replacing(path) as file, download as response:
        chunks = _verified(response, progress, omitted)
        if recipients:
            encryption.encrypt(chunks, file, recipients)
        else:
            file.writelines(chunks)
    if args.keep:
        older = sorted((other for other in path.parent.iterdir() if DATED_NAME.fullmatch(other.name) and other != path), reverse=True)
        for expired in older[args.keep - 1 :]:
            expired.unlink()
    sizes = ", ".join(f"{name} {size:,} bytes" for name, size in progress.sizes.items())
    print(json.dumps({"file": str(path), "bytes": progress.sizes, "omitted": omitted}) if args.json else f"saved {path}: {sizes}")
    for text in omitted:
        print(f"left out: {text}", file=sys.stderr)
    if "documents" in progress.sizes and not args.coordinator:
        try:
            _extend_erasures(args, path.parent)
        except AdminError as error:  # version 0.5 has no such route
            print(f"left out: the list of erasures: {error}", file=sys.stderr)
    return 0


def _verified(response: IO[bytes], progress: Progress, omitted: list[str]) -> Iterator[bytes]:
    """Yield a backup's bytes, and add what it leaves out to `omitted`. Raises BackupError before the end of a damaged one."""
    received: list[bytes] = []

    def read(size: int) -> bytes:
        received.append(response.read(size))
        return received[-1]

    for kind, payload in read_frames(read):
        progress(kind, len(payload))
        if kind == Kind.MANIFEST:
            omitted += json.loads(payload).get("omitted", [])
        yield from received
        received.clear()
    yield from received


def _extend_erasures(args: argparse.Namespace, directory: Path) -> int:
    """Returns the number of subjects that the store has erased."""
    from agent.backup import erasures
    from agent.documents.config import DocumentsConfig
    from agent.documents.storage.sqlite import FILE_NAME

    if args.documents:
        found = erasures.read_store(args.documents / FILE_NAME)
    elif args.action == "erasures" and args.postgres:
        found = erasures.read_postgres(DocumentsConfig(postgres=tuple(args.postgres)))
    else:
        with Admin(args.admin).download("/backup/erasures") as response:
            lines = json.load(response)["erasures"]
        found = erasures.from_lines([erasures.Line(**line) for line in lines])
    if found or args.action == "erasures":
        erasures.extend_list(directory, found)
    return len(found)


def _save_erasures(args: argparse.Namespace) -> int:
    if not args.directory.is_dir():
        raise BackupError(f"{args.directory}: expected an existing directory")
    print(f"erased subjects: {_extend_erasures(args, args.directory):,}")
    return 0


def _repeat_erasures(args: argparse.Namespace) -> int:
    from agent.backup import erasures
    from agent.documents.config import DocumentsConfig

    config = DocumentsConfig(postgres=tuple(args.postgres))
    count = erasures.schedule_in_postgres(config, erasures.read_list(args.file))
    print(f"erasures since the backup, which the owners repeat: {count:,}")
    return 0


def _schedule_erasures(args: argparse.Namespace, restored: Path, replaced: Path) -> None:
    """They come from the list, and from the store that the backup replaces."""
    from agent.backup import erasures

    path = args.erasures or args.file.parent / erasures.FILE_NAME
    known = {}
    if args.erasures or path.exists():
        known = erasures.read_list(path)
    else:
        print(f"no list of erasures at {path}", file=sys.stderr)
    if replaced.exists():
        try:
            known = erasures.merged(known, erasures.read_store(replaced))
        except BackupError as error:  # its damage may be the reason for the restore
            print(error, file=sys.stderr)
    print(f"erasures since the backup, which the agent repeats: {erasures.schedule(restored, known):,}")


def _verify(args: argparse.Namespace) -> int:
    from agent.backup.contents import unpack

    with unpack(args.file, Progress("verifying"), args.identity) as contents:
        _describe(contents)
    print(f"{args.file}: valid")
    return 0


def _restore(args: argparse.Namespace) -> int:
    from agent.app.settings import ConfigError, load_and_warn
    from agent.backup.contents import unpack
    from agent.backup.restore import restore

    try:
        settings = load_and_warn(args.config, os.environ)
    except ConfigError as error:
        print(error, file=sys.stderr)
        return 2
    with unpack(args.file, Progress("verifying"), args.identity) as contents:
        for section in SECTIONS if args.only else ():
            if section not in args.only:
                setattr(contents, section, None)
            elif getattr(contents, section) is None:
                raise BackupError(f"the backup has no {section} section")
        _describe(contents)
        prepare = partial(_schedule_erasures, args)
        print("restoring", file=sys.stderr)
        for replaced in restore(contents, settings, force=args.force, restore_global=args.restore_global, prepare_documents=prepare):
            print(f"the previous data is in {replaced}")
    print(f"restored {args.file}")
    if contents.state is not None:
        print("Start this agent, then the other members with empty consensus directories.")
    if contents.global_state is not None and not args.restore_global:
        print("The global state was not restored: add this region to the global group, or repeat with --global if that is lost.")
    return 0


def _describe(contents: "Contents") -> None:
    manifest = contents.manifest
    created = datetime.fromtimestamp(manifest.created, UTC).isoformat(timespec="seconds")
    print(f"saved from {manifest.agent} at {created} by {manifest.build}" + (", without a quorum" if manifest.stale else ""))
    if contents.state is not None:
        print(f"state: group {manifest.group}, {len(contents.state.kv.records):,} keys, revision {contents.state.revision}")
    if (part := contents.global_state) is not None:
        print(f"global state: {len(part.machine.kv.records):,} keys, revision {part.machine.revision}")
    if contents.coordinator is not None:
        print(f"coordinator: {len(contents.coordinator):,} keys")
    if contents.documents is not None:
        print(f"documents: {contents.documents.stat().st_size:,} bytes")
    for text in manifest.omitted:
        print(f"left out: {text}")
