"""`pilotfish cells`: show the cells, and place or move users."""

import argparse
import asyncio
import json
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import suppress
from hashlib import blake2b
from typing import Final, TypedDict
from urllib.parse import quote, unquote

from agent.cli.messages import fail, plain
from agent.cli.responses import Response, decode
from agent.roleplay.cells.responses import AcceptedEmpty, CellsStatus, CellStatus, CellUsers, UserCell, UserMove, UserNames
from pilotfish import AsyncSidecar, NotConfigured, SidecarError
from pilotfish.adapters.graph_ids import escape
from pilotfish.address import find_api

PARALLEL_MOVES: Final = 8
ROUNDS_MAX: Final = 5
"""How often the command looks for names that traffic has added to the cell that it empties."""
SHOWN_MAX: Final = 10
PROGRESS_S: Final = 2.0


class _Api:
    """Sends requests through the SDK, which retries them, and decodes the responses. Raises SidecarError or ValueError."""

    def __init__(self, sidecar: AsyncSidecar, address: str) -> None:
        self._documents = sidecar.documents
        self._address = address

    async def get[T](self, path: str, kind: type[T], **query: str) -> Response[T]:
        return decode(await self._documents.request("GET", path, query), kind, self._address + path, ValueError)

    async def post[T](self, path: str, kind: type[T], body: object = None, wait_s: float | None = None) -> Response[T]:
        return decode(await self._documents.request("POST", path, {}, body, wait_s=wait_s), kind, self._address + path, ValueError)


class _MoveRequest(TypedDict):
    cell: str
    accept_loss: bool


def _share(text: str) -> float:
    with suppress(ValueError):
        if text.endswith("%") and 0 < float(text[:-1]) <= 100:
            return float(text[:-1]) / 100
    raise argparse.ArgumentTypeError(f"found {text!r}, expected a percentage such as 25%")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")

    def command(name: str, summary: str) -> argparse.ArgumentParser:
        added = commands.add_parser(name, help=summary, description=summary)
        added.add_argument("--api", help="the agent's API: host:port or unix:/path (default: $PILOTFISH_API, then the local agent)")
        return added

    status = command("status", "show each cell's users and headroom; exit 1 if a cell has a problem")
    status.add_argument("--json", action="store_true", help="print JSON")
    command("find", "print a user's cell").add_argument("user", help="the user's ID")
    place = command("place", "choose a new user's cell")
    place.add_argument("user", help="the user's ID")
    where = place.add_mutually_exclusive_group(required=True)
    where.add_argument("--cell", default="", help="this cell")
    where.add_argument("--region", default="", help="a cell in this region")
    move = command("move", "move users to another cell while they are active; repeat the command to resume")
    move.add_argument("users", nargs="*", metavar="USER", help="the users or group chats to move")
    move.add_argument("--to", required=True, metavar="CELL", help="the target; a user's present cell cancels their move")
    move.add_argument("--from", dest="source", metavar="CELL", help="move a share of this cell's users")
    move.add_argument("--share", type=_share, help="such as 25%%; the same share always selects the same users")
    move.add_argument("--accept-loss", action="store_true", help="give up the data that a restore has lost, and serve its users without it")


def run(args: argparse.Namespace) -> int:
    try:
        return asyncio.run(_run(args))
    except (SidecarError, OSError, ValueError) as error:
        problem = "the agent's configuration has no `cells` section" if isinstance(error, NotConfigured) else str(error)
        return fail(f"cells {args.command}", plain(problem))


async def _run(args: argparse.Namespace) -> int:
    async with AsyncSidecar(args.api, timeout_s=30.0) as sidecar:
        api = _Api(sidecar, str(find_api(args.api)))
        if args.command == "move":
            return await _move(api, args)
        if args.command == "status":
            return _print_status(*await api.get("/v1/cells", CellsStatus), as_json=args.json)
        if args.command == "place":
            print(await sidecar.place_user(args.user, cell=args.cell, region=args.region))
        else:
            print((await api.get(_path(args.user, "cell"), UserCell)).value["cell"])
        return 0


def _path(user: str, action: str) -> str:
    return f"/v1/users/{quote(user, safe='')}/{action}"


def _is_removable(cell: CellStatus, status: CellsStatus) -> bool:
    """Return whether a cell is closed and empty, and no other can be moving a user to it."""
    is_settled = not any(one["problem"] or one["moving"] for one in status["cells"])
    return is_settled and cell["capacity"] == cell.get("names") == 0 and cell["name"] != status["directory"]


def _print_status(status: CellsStatus, sent: object, *, as_json: bool) -> int:
    rows = [["CELL", "REGION", "USERS", "HEADROOM", "MOVING", "STATUS"]]
    for cell in status["cells"]:
        name = cell["name"] + (" (directory)" if cell["name"] == status["directory"] else "")
        counts = ["-"] * 3 if cell["users"] is None else [f"{count:,}" for count in (cell["users"], cell["headroom"], cell["moving"])]
        verdict = "ok, safe to remove" if _is_removable(cell, status) else "ok"
        if cell.get("pending_erasures"):
            verdict = "ok, but it has erasures to finish"
        rows.append([name, plain(cell["region"]), *counts, plain(cell["problem"]) or verdict])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = ["  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows]
    print(json.dumps(sent) if as_json else "\n".join(lines))
    return int(any(cell["problem"] for cell in status["cells"]))


async def _move(api: _Api, args: argparse.Namespace) -> int:
    if bool(args.users) == bool(args.source) or bool(args.source) != bool(args.share):
        raise ValueError("expected either users, or both --from and --share")
    status, _ = await api.get("/v1/cells", CellsStatus)
    cells = {cell["name"]: cell for cell in status["cells"]}
    if args.to not in cells:
        raise ValueError(f"--to: found {args.to!r}, expected one of {', '.join(cells)}")
    if args.accept_loss and args.source == args.to and args.share == 1:
        await _accept_empty(api, args.to)
    users = args.users or [user async for user in _users_in_share(api, args)]
    outcomes = await _move_all(api, users, args, cells)
    remaining: list[str] = []
    if args.share == 1 and args.source != args.to:
        for rounds_left in reversed(range(ROUNDS_MAX)):
            remaining = [user async for user in _users_in_share(api, args)]
            if not remaining or outcomes["failed"] or outcomes["placed"] or not rounds_left:
                break
            outcomes += await _move_all(api, remaining, args, cells)
    print(f"{outcomes['moved']} moved, {outcomes['failed']} failed")
    if outcomes["placed"]:
        print(f"{outcomes['placed']} stay in the region that `place_user` chose; name a user to override that")
    if remaining:
        examples = plain(", ".join(remaining[:SHOWN_MAX]))
        print(f"{len(remaining)} remain in {args.source}, such as {examples}")
    return int(bool(outcomes["failed"] or remaining))


async def _accept_empty(api: _Api, cell: str) -> None:
    """Let a cell serve that has come back empty. It then learns which users had moved in."""
    accepted, _ = await api.post(f"/v1/cells/{quote(cell, safe='')}/accept-empty", AcceptedEmpty)
    if accepted["was_empty"]:
        print(f"{cell} now serves without its former data; if `pilotfish cells status` then reports lost users, repeat this command")


async def _move_all(api: _Api, users: list[str], args: argparse.Namespace, cells: dict[str, CellStatus]) -> Counter[str]:
    """Move the users, several at a time, and count the outcomes."""
    is_partial_share = bool(args.share) and args.share < 1
    order = _MoveRequest(cell=args.to, accept_loss=args.accept_loss)
    crosses_regions = bool(args.source) and cells[args.source]["region"] != cells[args.to]["region"]
    searched = [] if args.source else _responding(cells)
    waiting = iter(users)
    outcomes: Counter[str] = Counter()

    async def work() -> None:
        for user in waiting:
            try:
                private, _ = await api.get(_path(user, "names"), UserNames)
                if private["belongs_to"] and is_partial_share:
                    outcomes["skipped"] += 1
                    continue
                if crosses_regions and await _is_placed(api, user, private):
                    outcomes["placed"] += 1
                    continue
                await _move_user(api, user, private, order, searched)
                outcomes["moved"] += 1
                print(f"[{outcomes.total()}/{len(users)}] {plain(user)} is in {args.to}", flush=True)
            except SidecarError as error:
                outcomes["failed"] += 1
                print(f"[{outcomes.total()}/{len(users)}] {plain(user)}: {plain(str(error))}", file=sys.stderr)

    await asyncio.gather(*(work() for _ in range(PARALLEL_MOVES)))
    return outcomes


def _responding(cells: dict[str, CellStatus]) -> list[str]:
    """Return the cells that can be searched for a user's private chats, and warn of the others."""
    silent = [name for name, cell in cells.items() if cell["users"] is None]
    for name in silent:
        print(f"cell {name} does not respond; any private chats there stay until you repeat the command", file=sys.stderr)
    return [name for name in cells if name not in silent]


async def _is_placed(api: _Api, name: str, private: UserNames) -> bool:
    """Return whether a name is a placed user, her private data, or her escaped name in LangGraph."""
    user = private["belongs_to"].partition("/")[0] or unquote(name)
    if user != name and "/" not in user and not private["placed"]:
        private, _ = await api.get(_path(user, "names"), UserNames, cell=private["cell"])
    return private["placed"]


async def _users_in_share(api: _Api, args: argparse.Namespace) -> AsyncIterator[str]:
    page = CellUsers(users=[], cursor="", more=True)
    while page["more"]:
        page, _ = await api.get(f"/v1/cells/{quote(args.source, safe='')}/users", CellUsers, after=page["cursor"])
        for user in page["users"]:
            digest = blake2b(f"{args.source}/{args.to}/{unquote(user)}".encode(), digest_size=4).digest()
            if int.from_bytes(digest) < args.share * 2**32:
                yield user


async def _move_user(api: _Api, user: str, private: UserNames, order: _MoveRequest, searched: list[str]) -> None:
    """The user's private names move first, so that a repeated command finds the rest. Newer ones, and those in `searched` cells, follow."""
    for name in (*private["names"], user):
        await _move_name(api, name, order)
    for cell in {private["cell"], *searched} - {order["cell"]}:
        left, _ = await api.get(_path(user, "names"), UserNames, cell=cell)
        for name in left["names"]:
            await _move_name(api, name, order)
    await _move_graph_items(api, user, order)


async def _move_graph_items(api: _Api, user: str, order: _MoveRequest) -> None:
    """The LangGraph adapter stores the items of a user such as `Zm9v==` under an escaped name."""
    try:
        if escape(user) != user:
            await _move_name(api, escape(user), order)
    except SidecarError as error:
        if error.code != "user_not_found":
            raise


async def _move_name(api: _Api, name: str, order: _MoveRequest) -> None:
    source = shown = ""
    while True:
        move, _ = await api.post(_path(name, "move"), UserMove, {**order, "source": source}, wait_s=PROGRESS_S)
        if move["complete"]:
            return
        source = move["source"]
        progress = f"{move['stage']}, {move['copied']} of {move['documents']} documents"
        if move["problem"]:
            progress += f"; retrying, because {move['problem']}"
        if progress != shown:
            print(plain(f"{name}: {progress}"), flush=True)
            shown = progress
