"""`pilotfish documents`: read, change and administer replicated documents."""

import argparse
import json
import sys
import time
from contextlib import suppress
from dataclasses import asdict
from typing import TYPE_CHECKING
from urllib.parse import quote

from agent.cli.admin_client import Admin, AdminError
from agent.cli.chat_files import command as import_chats
from agent.cli.messages import fail, plain, warn, with_nearest
from agent.cli.responses import Response, decode
from agent.documents.api.responses import SubjectExport
from agent.documents.config import LEVELS
from agent.documents.stats import EmbeddingStatus, ReplicaStatus
from pilotfish import Sidecar, SidecarError, Update
from pilotfish.address import find_api
from pilotfish.sync_documents import Document, Documents

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

_PERSONA_METHODS = {"export": "export_persona", "erase": "erase_persona", "erasure": "persona_erasure"}
ARGUMENT_HELP = {
    "collection": "collection name",
    "id": "document ID",
    "field": "field to set",
    "value": "JSON value or plain text",
    "operations": "JSON list of operations, or - for standard input",
    "where": 'JSON conditions, such as {"guild": "red", "score": {"gte": 10}}',
    "subject": "ID of the user or persona",
    "user": "the user's ID",
    "replica": "replica ID, as shown by `status`",
    "webhook": "its name in `documents.webhooks`",
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")

    def command(name: str, summary: str, *positionals: str) -> argparse.ArgumentParser:
        added = commands.add_parser(name, help=summary, description=summary)
        for positional in positionals:
            added.add_argument(positional, help=ARGUMENT_HELP[positional])
        added.add_argument("--api", help="the agent's API: host:port or unix:/path (default: $PILOTFISH_API, then the local agent)")
        if "collection" in positionals:
            added.add_argument("--level", choices=LEVELS, help="consistency level (default: the collection's)")
        if "subject" in positionals:
            added.add_argument("--wait", type=float, default=10.0, metavar="SECONDS", help="wait for other replicas (default: 10)")
            extent = added.add_mutually_exclusive_group()
            extent.add_argument("--persona", action="store_true", help="the persona with this name, and every user's chats with it")
            extent.add_argument("--user-only", action="store_true", help="only the user with this name (default)")
        return added

    status = command("status", "show replication status; exit 1 if storage fails, or a replica is unreachable or differs")
    status.add_argument("--json", action="store_true", help="print JSON")
    command("get", "print a document as JSON", "collection", "id")
    command("set", "set a field to a JSON value or to text", "collection", "id", "field", "value")
    command("update", "apply a JSON list of operations; - reads it from standard input", "collection", "id", "operations")
    command("delete", "delete a document", "collection", "id")
    listing = command("list", "print a collection as JSON lines", "collection")
    listing.add_argument("--conflicts", action="store_true", help="only documents with unresolved conflicts")
    query = command("query", "print the documents that match on declared indexes, as JSON lines", "collection", "where")
    query.add_argument("--order-by", default="", metavar="FIELD", help="sort by this indexed field")
    query.add_argument("--descending", action="store_true", help="reverse the order")
    query.add_argument("--limit", type=int, help="maximum number of documents (default: all)")
    watch = command("watch", "print documents as they change", "collection")
    watch.add_argument("id", nargs="?", help="document ID (default: the whole collection)")
    watch.add_argument("--after", default="", metavar="CURSOR", help="resume an earlier watch")
    watch.add_argument("--skip-deleted", action="store_true", help="leave out a collection's earlier deletions")
    command("export", "print a user's data; exit 1 if it may be incomplete", "subject")
    command("erase", "irreversibly erase a user's data; exit 1 unless the erasure is complete", "subject")
    command("erasure", "check an earlier erase; exit 1 unless it is complete", "subject")
    command("readmit", "declare that an erased user is back, so that data about them can be stored again", "user")
    import_chats.add_arguments(command("import-chats", "import SillyTavern chats and ChatGPT exports; exit 1 if any could not be"))
    resend = command("resend", "send all stored data to a webhook or destination again, and show the progress", "webhook")
    mode = resend.add_mutually_exclusive_group()
    mode.add_argument("--progress", action="store_true", help="only follow an earlier resend")
    mode.add_argument("--emptied", action="store_true", help="declare that you have emptied or replaced the destination after a restore")
    repair = command("repair", "send other replicas the entries that `status` shows only here")
    repair.add_argument("document", nargs="?", default="", help="COLLECTION/ID, as shown by `status` (default: all that differ)")
    repair.add_argument("--discard", action="store_true", help="irreversibly delete that document's entries that are only here instead")
    command("bootstrap", "let a new or restored replica serve without the others; it reports their documents as missing")
    command("retire", "stop waiting for a replica that is permanently gone", "replica")


def run(args: argparse.Namespace) -> int:
    try:
        if args.command == "import-chats":
            return import_chats.run(args)
        with Sidecar(args.api, timeout_s=5.0) as sidecar:
            return (_use if "collection" in args else _administer)(sidecar.documents, args)
    except (SidecarError, OSError, ValueError, RecursionError) as error:
        return fail(f"documents {args.command}", plain(str(error)))


def _print(result: DataclassInstance) -> None:
    print(json.dumps(asdict(result)), flush=True)


def _status(documents: Documents, args: argparse.Namespace) -> Response[ReplicaStatus]:
    return decode(documents.status(), ReplicaStatus, f"{find_api(args.api)}/v1/documents", ValueError)


def _update(args: argparse.Namespace) -> Update:
    update = Update()
    if args.command == "update":
        try:
            update.operations = json.loads(sys.stdin.buffer.read() if args.operations == "-" else args.operations)
        except ValueError as error:
            raise ValueError(f"the operations are not valid JSON: {error}") from None
        return update
    try:
        return update.set(args.field, json.loads(args.value, parse_constant=str))
    except ValueError:
        return update.set(args.field, args.value)


def _check_collection(documents: Documents, args: argparse.Namespace) -> bool:
    """Warn and return False if it is unknown. A collection needs no declaration: its first write creates it."""
    try:
        known = _status(documents, args).value["collections"]
    except SidecarError, ValueError:
        return True  # the caller's role may not allow the status
    is_first = args.command in ("set", "update") and not known
    if args.collection in known or is_first:
        return True
    warn(f"documents {args.command}", with_nearest(f"this replica has not seen the collection {args.collection!r}", args.collection, known))
    return False


def _warn_if_missing(document: Document, command: str) -> None:
    with suppress(SidecarError):
        if document.get() is None:
            warn(f"documents {command}", f"document {document.collection}/{document.id} does not exist")


def _lacks_data(args: argparse.Namespace) -> bool:
    """Whether the subject is known to have no data here. It reads only the first page of an export."""
    path = f"/v1/subjects/{quote(args.subject, safe='')}?wait=0&{'persona' if args.persona else 'user_only'}=true"
    with suppress(AdminError):
        page = Admin(str(find_api(args.api))).get(path, SubjectExport).value
        return not page["documents"] and not page["more"]
    return False


def _use(documents: Documents, args: argparse.Namespace) -> int:
    if args.command == "watch" and args.skip_deleted and args.id is not None:
        raise ValueError("--skip-deleted applies only to a whole collection")
    is_known = _check_collection(documents, args)
    if args.command == "list":
        snapshots = documents.scan(args.collection, conflicts=args.conflicts, consistency=args.level)
    elif args.command == "query":
        if not isinstance(where := json.loads(args.where), dict):
            raise ValueError("the conditions must be a JSON object")
        options = {"order_by": args.order_by, "descending": args.descending, "limit": args.limit}
        snapshots = documents.query(args.collection, where, consistency=args.level, **options)
    elif args.id is None:
        snapshots = documents.watch(args.collection, after=args.after, consistency=args.level, skip_deleted=args.skip_deleted)
    else:
        document = documents.document(args.collection, args.id, consistency=args.level)
        if is_known and args.command in ("delete", "watch"):
            _warn_if_missing(document, args.command)
        if args.command != "watch":
            result = getattr(document, args.command)() if args.command in ("get", "delete") else document.update(_update(args))
            if result is None:
                raise ValueError(f"document {args.collection}/{args.id} does not exist")
            _print(result)
            return 0
        snapshots = document.watch(after=args.after)
    for snapshot in snapshots:
        _print(snapshot)
    return 0


def _administer(documents: Documents, args: argparse.Namespace) -> int:
    if args.command == "bootstrap":
        documents.bootstrap()
        return 0
    if args.command == "retire":
        documents.retire(args.replica)
        return 0
    if args.command == "readmit":
        documents.readmit(args.user)
        return 0
    if args.command == "repair":
        return _repair(documents, args)
    if args.command == "resend":
        return _resend(documents, args)
    if args.command == "status":
        status, sent = _status(documents, args)
        print(json.dumps(sent) if args.json else _describe(status))
        return int(bool(status["error"] or status.get("differing")) or not all(replica["reachable"] for replica in status["replicas"]))
    lacked_data = args.command == "erase" and _lacks_data(args)
    method = _PERSONA_METHODS[args.command] if args.persona else args.command
    result = getattr(documents, method)(args.subject, wait_s=args.wait)
    _print(result)
    if lacked_data or (args.command == "export" and not result.documents):
        warn(f"documents {args.command}", f"this replica found no data of {args.subject!r}")
    if args.command != "export" and result.stale_destinations:
        remedy = "empty each, then run `pilotfish documents resend NAME --emptied` at its replica"
        warn(f"documents {args.command}", f"a restore may have left data in {', '.join(result.stale_destinations)}; {remedy}")
    if args.command != "export" and result.replaced_stores:
        warn(f"documents {args.command}", f"a restore has kept the former data; delete {', '.join(result.replaced_stores)}")
    for remedy in result.undecided:
        warn(f"documents {args.command}", f"values without a subject were left out; {remedy}")
    return int(not result.complete)


def _repair(documents: Documents, args: argparse.Namespace) -> int:
    status = _status(documents, args).value
    unsendable = {difference["document"] for difference in status.get("differences", ()) if difference["unsendable"]}
    count = documents.repair(args.document, discard=args.discard)
    if args.document:
        unsendable = set() if count else {args.document}
    if count:
        print(f"documents to repair: {count}; `pilotfish documents status` lists each until the replicas agree")
    if unsendable:
        remedy = "repair each at a replica that has it intact, and delete what remains with `repair COLLECTION/ID --discard`"
        raise ValueError(f"cannot send the damaged or erased entries of {', '.join(sorted(unsendable))}; {remedy}")
    if count:
        return 0
    if status.get("differing"):
        raise ValueError("only other replicas have the missing entries; run this command at the one that `status` names")
    print("no document is known to differ")
    return 0


def _resend(documents: Documents, args: argparse.Namespace) -> int:
    """The agents do the work, so interrupting this command does not stop it."""
    if args.progress:
        remaining = documents.resend_remaining(args.webhook)
    else:
        remaining = documents.resend(args.webhook, emptied=args.emptied)
    shown = 0
    while remaining:
        if remaining != shown:
            print(f"{remaining} documents remain", flush=True)
            shown = remaining
        time.sleep(1.0)
        remaining = documents.resend_remaining(args.webhook)
    print(f"{args.webhook} has all stored data")
    return 0


def _embedding_progress(status: EmbeddingStatus) -> str:
    parts = [
        f"{status['pending']} chats and memories pending" if status["pending"] else "up to date",
        f"{status['embedded']} texts embedded",
    ]
    if status["refused"]:
        parts.append(f"{status['refused']} refused")
    if status["missed_queries"]:
        parts.append(f"{status['missed_queries']} searches by words alone")
    if status["error"]:
        parts.append(f"FAILING: {status['error']}")
    return f"{status['model']}: {', '.join(parts)}"


def _storage_lines(status: ReplicaStatus) -> list[str]:
    lines = []
    if (migrated := status.get("upgrade")) is not None:
        lines.append(f"state        converting to the current format: {migrated:.0%} done")
    if status.get("personas") == "moving":
        lines.append("personas     moving to their users' partitions")
    if embeddings := status.get("embeddings"):
        lines.append(f"embeddings   {_embedding_progress(embeddings)}")
    if status.get("joining"):
        lines.append("state        new or restored: requests wait until it has caught up with another replica")
    elif status.get("recovering"):
        lines.append("state        recovering: no document expires until every other replica has been heard from, or is retired")
    if silent := status.get("silent_seeds"):
        lines.append(f"no answer    {', '.join(silent)}; start them, or run `pilotfish documents bootstrap` if they hold no documents")
    if copied := status.get("catch_up"):
        lines.append(f"copied       {copied['received']:.0%} received, {copied['applied']:.0%} applied")
    lines += [f"partitions   {count} at {owner or 'NO OWNER'}" for owner, count in status.get("partitions", {}).items()]
    lines += [f"failed       {failure}" for failure in status.get("failures", ())]
    if differing := status.get("differing"):
        lines.append(f"DIFFERING    {differing}: see `pilotfish documents repair --help`")
    for difference in status.get("differences", ()):
        counts = f"only here {difference['only_here']}, only at {difference['peer']} {difference['only_there']}"
        if difference["unsendable"]:
            counts += f"; damaged or erased here {difference['unsendable']}"
        lines.append(f"differs      {difference['document']}: entries {counts}")
    if len(status.get("servers", ())) > 1:
        lines.append(f"servers      {', '.join(map(str, status['servers']))} partitions")
    return lines


def _describe(status: ReplicaStatus) -> str:
    lag = "no recent changes" if status["lag_ms"] is None else f"{status['lag_ms']:.1f} ms at p99"
    lines = [
        f"replica      {status['replica']} in {status['region']}",
        f"storage      {status['storage']}: {status['error'] or 'ok'}",
        *_storage_lines(status),
        f"collections  {', '.join(status['collections']) or 'none'}",
        f"conflicts    {status['conflicts']}",
        f"lag          {lag}",
    ]
    lines += [
        f"peer         {peer['id'] or '-'} {peer['region']}/{peer['name']}: {'reachable' if peer['reachable'] else 'UNREACHABLE'}, "
        + (peer.get("problem") or f"in sync {peer['staleness_s']:.1f} s ago, backlog {peer['backlog']}")
        for peer in status["replicas"]
    ]
    return "\n".join(map(plain, lines))
