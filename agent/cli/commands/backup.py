"""`pilotfish backup`: save a running agent's data, verify a file, or restore it for a stopped agent."""

import argparse
import json
import os
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from agent.backup import encryption, erasures
from agent.backup.archive import POSTGRES_DOCUMENTS, BackupError, Encoder, Kind, read_frames
from agent.cli import coordinator_client
from agent.cli.admin_client import Admin, AdminError, add_admin
from agent.cli.messages import fail
from agent.features.backup.responses import ErasureList
from agent.runtime import atomic_file, scratch

if TYPE_CHECKING:
    from agent.backup.contents import Contents
    from agent.backup.sources import Source
    from agent.backup.store_reader import Inventory
    from agent.documents.storage.database import Database

SECTIONS: Final = ("state", "coordinator", "documents")
SHOWN_MAX: Final = 20
CATCHING_UP: Final = "the replica is new or restored, and has not caught up with the others"
PROGRESS_S: Final = 1.0
ERASURES_PATH: Final = "/backup/erasures"


def _database_url(text: str) -> str:
    """`${NAME}` stands for an environment variable, which keeps a password out of the process list."""
    from agent.app.config_env import expand

    def refuse(problem: str) -> None:
        raise argparse.ArgumentTypeError(problem)

    if url := "".join(expand(text, os.environ, refuse, refuse)):
        return url
    raise argparse.ArgumentTypeError(f"{text} is empty")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    actions = parser.add_subparsers(dest="action", required=True)
    postgres: dict[str, Any] = {"action": "append", "type": _database_url, "metavar": "URL"}
    save = actions.add_parser("save", help="download a backup from a running agent or coordinator", conflict_handler="resolve")
    save.add_argument("file", type=Path, help="the file to write, or a directory for a file named after the time")
    coordinator_client.add_arguments(save)
    add_admin(save)
    save.add_argument("--coordinator", help="use the coordinator's API at these comma-separated URLs instead of --admin")
    save.add_argument("--server-id", default="", metavar="ID", help="the SPIFFE ID that the coordinator's certificate must have")
    save.add_argument("--documents", type=Path, metavar="DIR", help="read this `documents.data` directory instead; it may be in use")
    save.add_argument("--keep", type=int, metavar="N", help="with a directory: afterwards, delete all but the newest N backups")
    save.add_argument("--stale", action="store_true", help="save the local replica without asking a quorum, or before it has caught up")
    save.add_argument("--recipient", action="append", default=[], metavar="KEY", help="encrypt to this age public key; repeatable")
    listing = actions.add_parser("erasures", help="only update the list of erasures and revoked keys beside the backups, as `save` does")
    listing.add_argument("directory", type=Path, help="the backups' directory")
    add_admin(listing)
    source = listing.add_mutually_exclusive_group()
    source.add_argument("--documents", type=Path, metavar="DIR", help="read this `documents.data` directory instead; it may be in use")
    source.add_argument("--postgres", **postgres, help="read this server of `documents.postgres` instead; repeatable")
    repeat = actions.add_parser(
        "repeat-erasures", help="apply the list of erasures to a restored PostgreSQL store, before its owners start"
    )
    repeat.add_argument("file", type=Path, help="the list of erasures")
    repeat.add_argument("--postgres", **postgres, required=True, help="each server of `documents.postgres`, in order")
    verify = actions.add_parser("verify", help="check a backup and list its contents; exit 1 if it is damaged or incomplete")
    verify.add_argument("file", type=Path, help="backup file")
    restore = actions.add_parser("restore", help="install a backup for a stopped agent")
    restore.add_argument("file", type=Path, help="backup file")
    restore.add_argument("-c", "--config", type=Path, required=True, help="the agent's configuration")
    restore.add_argument("--force", action="store_true", help="move existing data aside")
    restore.add_argument("--global", dest="restore_global", action="store_true", help="also recreate the global group; in one region only")
    restore.add_argument("--only", action="append", choices=SECTIONS, help="restore only this section; repeatable")
    restore.add_argument("--erasures", type=Path, metavar="FILE", help="the erasures to repeat (default: erasures.jsonl beside the backup)")
    for client in (listing, repeat):
        client.add_argument("-c", "--config", type=Path, help="a configuration whose `identity` reaches servers that have sidecars")
    for replayer in (repeat, restore):
        replayer.add_argument(
            "--installation", action="append", default=[], metavar="NAME", help="also apply this installation's part of the list"
        )
    for reader in (verify, restore):
        reader.add_argument("--identity", type=Path, metavar="FILE", help="the age private key of an encrypted backup")


def run(args: argparse.Namespace) -> int:
    actions = {"save": _save, "erasures": _save_erasures, "repeat-erasures": _repeat_erasures, "verify": _verify, "restore": _restore}
    try:
        with scratch.unwinding_on_signals():
            return actions[args.action](args)
    except (BackupError, AdminError, coordinator_client.CoordinatorError, OSError) as error:
        return fail(f"backup {args.action}", error)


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
    from agent.backup import rotation, sources, store_reader

    path: Path = args.file
    if args.keep is not None and (args.keep < 1 or not path.is_dir()):
        return fail("backup save", "--keep needs an existing directory and a count of at least 1", 2)
    if not args.coordinator and (args.token_file or args.certificate or args.authorities or args.server_id):
        return fail("backup save", "token and TLS options need --coordinator; --admin uses $PILOTFISH_ACCESS_TOKEN", 2)
    if args.documents and args.coordinator:
        return fail("backup save", "--documents excludes --coordinator", 2)
    if path.is_dir():
        path /= rotation.dated_name(time.time())
    elif not path.parent.is_dir() or (path.exists() and not path.is_file()):
        raise BackupError(f"{path}: expected a regular file in an existing directory")
    recipients = encryption.parse_recipients(args.recipient)
    progress = Progress("saving")
    inspector = sources.Inspector()
    inventory = None
    with scratch.directory(path.parent) as folder, ExitStack() as cleanup:
        # With encryption, no plaintext touches the backups' volume.
        store = (cleanup.enter_context(scratch.directory()) if recipients else folder) / "documents"
        with atomic_file.replacing(folder / "backup") as file:
            chunks = _encoded(inspector.watch(_frames(args, store)), progress)
            if recipients:
                encryption.encrypt(chunks, file, recipients)
            else:
                file.writelines(chunks)
        if store.exists():
            with store_reader.of_file(store) as reader:
                inventory = reader.inventory()
                inspector.note_documents(reader)
        if inventory is not None and inventory.is_catching_up and not args.stale:
            raise BackupError(f"{CATCHING_UP}: back up another one, or add --stale to save it anyway")
        if _flaws(inventory) and (path != args.file or path.exists()):
            path = path.with_suffix(rotation.SUSPECT)
        (folder / "backup").replace(path)
    atomic_file.sync_directory(path.parent)
    omitted = inspector.manifest.omitted
    sizes = ", ".join(f"{name} {size:,} bytes" for name, size in progress.sizes.items())
    print(json.dumps({"file": str(path), "bytes": progress.sizes, "omitted": omitted}) if args.json else f"saved {path}: {sizes}")
    for text in omitted:
        print(f"left out: {text}", file=sys.stderr)
    _update_directory(args, path, inventory, inspector.source)
    if POSTGRES_DOCUMENTS in omitted and not args.coordinator:
        _extend_list(path.parent, *_download_erasures(args.admin))
    if inventory is not None and inventory.damaged:
        raise BackupError(f"{_name_damaged(inventory.damaged)}; the rest can be restored, and earlier backups were kept")
    return 0


def _frames(args: argparse.Namespace, store: Path) -> Iterator[tuple[Kind, bytes]]:
    """Yield a backup's frames, and leave its documents in `store`. Raises BackupError before the end of a damaged one."""
    from agent.backup.local_documents import frames_of
    from agent.backup.sources import extracting_documents

    if args.documents:
        yield from frames_of(args.documents, store)
        return
    route = "/backup?stale=true" if args.stale else "/backup"
    if args.coordinator:
        download = coordinator_client.client(args, args.server_id).download(f"/v1{route}")
    else:
        download = Admin(args.admin).download(route)
    with download as response:
        yield from extracting_documents(read_frames(response.read), store)


def _encoded(frames: Iterator[tuple[Kind, bytes]], progress: Progress) -> Iterator[bytes]:
    """Yield a backup's bytes."""
    encoder = Encoder()
    yield encoder.start()
    for kind, payload in frames:
        progress(kind, len(payload))
        yield encoder.frame(kind, payload)
    yield encoder.finish()


def _name_damaged(labels: list[str]) -> str:
    return f"documents with damaged rows ({len(labels):,}): {', '.join(map(repr, labels[:SHOWN_MAX]))}"


def _flaws(inventory: Inventory | None) -> list[str]:
    """Return the reasons why a backup with these documents is not a good one."""
    flaws = []
    if inventory is not None and inventory.damaged:
        flaws.append(_name_damaged(inventory.damaged))
    if inventory is not None and inventory.is_catching_up:
        flaws.append("the replica had not caught up with the others, so documents may be missing")
    return flaws


def _update_directory(args: argparse.Namespace, saved: Path, inventory: Inventory | None, source: Source) -> None:
    """Extend the list of erasures, and delete the older backups of the same stores."""
    from agent.backup import migrations, rotation

    directory = saved.parent
    is_dated = args.file.is_dir()
    if inventory is not None:
        found = inventory.installation
        if is_dated or found.erasures or found.revocations:
            erasures.extend_list(directory, found)
    if is_dated and (spared := rotation.rotate(saved, source, args.keep)):
        print(f"kept what may be another store's backups, until you delete them: {', '.join(spared)}", file=sys.stderr)
    if args.keep:
        for leftover in migrations.former_leftovers(directory):
            print(f"delete {leftover} if an interrupted backup left it: it may hold users' data", file=sys.stderr)


def _mesh(config: Path | None) -> AbstractContextManager[None]:
    """Use mTLS where an agent with this configuration would."""
    if config is None:
        return nullcontext()
    from agent.app.borrowed_identity import borrowed_identity
    from agent.app.settings import ConfigError, load

    try:
        return borrowed_identity(load(config, os.environ))
    except ConfigError as error:
        raise BackupError(str(error)) from None


def _save_erasures(args: argparse.Namespace) -> int:
    if not args.directory.is_dir():
        raise BackupError(f"{args.directory}: expected an existing directory")
    scratch.sweep(args.directory)
    if args.documents or args.postgres:
        from agent.backup import store_reader
        from agent.documents.config import DocumentsConfig

        config = DocumentsConfig(data=str(args.documents or ""), postgres=tuple(args.postgres or ()))
        with _mesh(args.config), store_reader.of_config(config) as reader:
            found = reader.installation()
        damaged, is_catching_up = sorted(reader.damaged), reader.is_catching_up
    else:
        found, damaged, is_catching_up = _download_erasures(args.admin)
    print(f"users with revoked keys: {len(found.revocations):,}")
    print(f"erased subjects: {len(found.erasures):,}")
    _extend_list(args.directory, found, damaged, is_catching_up)
    return 0


def _download_erasures(admin: str) -> tuple[erasures.Installation, list[str], bool]:
    """Return an owner's erasures, its damaged records, and whether it is catching up."""
    agent = Admin(admin)
    with agent.download(ERASURES_PATH) as response:
        body = agent.read(ERASURES_PATH, response.read(), ErasureList).value
    found = erasures.Installation(set(body["replicas"]), revocations=body["revocations"])
    found.replayed.update(body["replayed"])
    for line in body["erasures"] + body["repeats"]:
        found.add(erasures.Line(**line))
    return found, body["damaged"], body["joining"]


def _extend_list(directory: Path, found: erasures.Installation, damaged: list[str], is_catching_up: bool) -> None:
    erasures.extend_list(directory, found)
    if damaged or is_catching_up:
        raise BackupError(f"the list may be incomplete: {_name_damaged(damaged) if damaged else CATCHING_UP}")


def _repeat_erasures(args: argparse.Namespace) -> int:
    from agent.backup import store_reader
    from agent.documents.config import DocumentsConfig

    listed = erasures.read_list(args.file)
    with _mesh(args.config), store_reader.connected(DocumentsConfig(postgres=tuple(args.postgres))) as databases:
        _replay(databases, listed, set(args.installation))
    return 0


def _prepare_documents(args: argparse.Namespace, saved_at: float, restored: Database, folder: Path) -> None:
    """Apply the list, and the erasures of the stores that this restore and earlier ones replace."""
    from agent.backup import store_reader
    from agent.documents.storage import sqlite

    path = args.erasures or args.file.parent / erasures.FILE_NAME
    listed = {}
    if args.erasures or path.exists():
        listed = erasures.read_list(path)
    else:
        print(f"no list of erasures at {path}", file=sys.stderr)
    chosen = set(args.installation)
    for replaced in filter(Path.exists, [folder / sqlite.FILE_NAME, *sqlite.replaced_stores(folder)]):
        try:
            with store_reader.of_file(replaced) as reader:
                listed[str(replaced)] = reader.installation()
            if reader.created > saved_at:  # it started empty in place of the lost store
                chosen.add(str(replaced))
        except BackupError as error:  # its damage may be the reason for the restore
            print(error, file=sys.stderr)
    _replay([restored], listed, chosen)


def _replay(databases: Sequence[Database], listed: dict[str, erasures.Installation], chosen: set[str]) -> None:
    """Apply the entries of the store's own installation, and of the `chosen` ones."""
    from agent.backup.replay import replay
    from agent.features.documents.extensions import EXTENSIONS

    if unknown := chosen - listed.keys():
        raise BackupError(f"--installation: the list has no {', '.join(sorted(unknown))}")

    def listed_for(own: erasures.Installation) -> erasures.Installation:
        wanted = erasures.Installation()
        for name, other in listed.items():
            if name == erasures.UNNAMED or name in chosen or other.is_same_as(own):
                wanted.merge(other)
            elif count := len(other.erasures) + len(other.revocations):
                print(f"left out: {count:,} entries of another installation; --installation {name} applies them", file=sys.stderr)
        return wanted

    replayed = replay(databases, EXTENSIONS, listed_for)
    print(f"key revocations since the backup, now applied: {replayed.revocations:,}")
    print(f"erasures since the backup, now applied: {replayed.erasures:,}")


def _verify(args: argparse.Namespace) -> int:
    from agent.backup.contents import unpack

    with unpack(args.file, Progress("verifying"), args.identity) as contents:
        _describe(contents)
    if flaws := _flaws(contents.inventory):
        raise BackupError(f"{'; '.join(flaws)}; `restore` still accepts the file")
    print(f"{args.file}: valid")
    return 0


def _restore(args: argparse.Namespace) -> int:
    from agent.app.settings import ConfigError, load
    from agent.backup.contents import unpack
    from agent.backup.restore import restore

    try:
        settings = load(args.config, os.environ)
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
        for flaw in _flaws(contents.inventory):
            print(f"warning: {flaw}", file=sys.stderr)
        prepare = partial(_prepare_documents, args, contents.manifest.created)
        print("restoring", file=sys.stderr)
        for replaced in restore(contents, settings, force=args.force, restore_global=args.restore_global, prepare_documents=prepare):
            print(f"the previous data is in {replaced}")
            print("Erasures do not reach that copy, so delete it once you have checked the restore.")
    print(f"restored {args.file}")
    if contents.state is not None:
        print("Start this agent, then the other members with empty consensus directories.")
    if contents.global_state is not None and not args.restore_global:
        print("The global state was not restored: add this region to the global group, or repeat with --global if that is lost.")
    return 0


def _describe(contents: Contents) -> None:
    manifest = contents.manifest
    created = datetime.fromtimestamp(manifest.created, UTC).isoformat(timespec="seconds")
    print(f"saved from {manifest.agent} at {created} by {manifest.build}" + (", without a quorum" if manifest.stale else ""))
    print("encrypted: yes, with age" if contents.is_encrypted else "encrypted: no")
    if contents.state is not None:
        print(f"state: group {manifest.group}, {len(contents.state.kv.records):,} keys, revision {contents.state.revision}")
    if (part := contents.global_state) is not None:
        print(f"global state: {len(part.machine.kv.records):,} keys, revision {part.machine.revision}")
    if contents.coordinator is not None:
        print(f"coordinator: {len(contents.coordinator):,} keys")
    if contents.documents is not None and (inventory := contents.inventory) is not None:
        print(f"documents: {contents.documents.stat().st_size:,} bytes, {inventory.documents.total():,} documents including deleted ones")
        for collection, count in sorted(inventory.documents.items()):
            print(f"  {collection}: {count:,}")
        print(f"erased subjects: {len(inventory.installation.erasures):,}")
    for text in manifest.omitted:
        print(f"left out: {text}")
