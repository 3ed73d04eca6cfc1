"""One instance of the demo application, with configurable latency and failure rate.

    python -m agent.tools.demo.upstream NAME DELAY_S FAILURE_RATE [HOST:PORT [visits]]

Without an address it binds a free port and prints it. With `visits`, /visits/NAME counts in the PostgreSQL server named by PG* variables,
and /visitors/NAME reads that count, from a replica if the router has one nearby.
"""

import asyncio
import contextlib
import random
import sys
import time
from collections.abc import Iterable
from typing import Any

from aiohttp import web

from agent.proxy.addresses import parse_address

COUNT = "INSERT INTO visits VALUES ('{}', 1) ON CONFLICT (name) DO UPDATE SET count = visits.count + 1 RETURNING count;\n"
READ = "SET pilotfish.max_lag = '5s'; SELECT coalesce(max(count), 0), pg_is_in_recovery() FROM visits WHERE name = '{}';\n"
TIMEOUT_S = 2.0


class Psql:
    """Queries PostgreSQL through a `psql` child process, which ships with the server and reads the PG* variables."""

    def __init__(self) -> None:
        self._psql: asyncio.subprocess.Process | None = None
        self._lock = asyncio.Lock()

    async def row(self, query: str) -> list[str]:
        """The fields of a query's only row. Raises OSError if the database does not respond."""
        async with self._lock:
            if self._psql is None or self._psql.returncode is not None:
                pipe, devnull = asyncio.subprocess.PIPE, asyncio.subprocess.DEVNULL
                self._psql = await asyncio.create_subprocess_exec("psql", "-qAtXw", stdin=pipe, stdout=pipe, stderr=devnull)
            psql = self._psql
            assert psql.stdin is not None and psql.stdout is not None
            try:
                psql.stdin.write(query.encode())
                line = await asyncio.wait_for(psql.stdout.readuntil(), TIMEOUT_S)
                return line.decode().strip().split("|")
            except TimeoutError, asyncio.IncompleteReadError:
                # A late result would be mistaken for the next query's.
                self._psql = None
                with contextlib.suppress(ProcessLookupError):
                    psql.kill()
                raise OSError("the database does not answer") from None


def make_app(name: str, delay_s: float, failing: float, counts: bool = False, routes: Iterable[web.RouteDef] = ()) -> web.Application:
    """Build the application. `failing` is the fraction of requests that return 500. `routes` take precedence."""
    rng = random.Random(name)

    async def page(request: web.Request) -> web.Response:
        await asyncio.sleep(delay_s * (0.5 + rng.random()))
        if rng.random() < failing:
            return web.json_response({"error": "bad luck", "instance": name}, status=500)
        headers = {"X-Instance": name}
        if request.path.startswith("/personas/"):
            headers |= {"Cache-Control": "public, max-age=5, stale-while-revalidate=10", "Cache-Tag": "personas"}
        elif request.path.startswith("/static/"):
            headers |= {"Cache-Control": "public, max-age=300"}
        else:
            headers |= {"Cache-Control": "no-store"}
        return web.json_response({"path": request.path, "instance": name, "at": time.time()}, headers=headers)

    async def health(request: web.Request) -> web.Response:
        return web.Response(text="ok")

    writer, reader = Psql(), Psql()

    async def visit(request: web.Request) -> web.Response:
        visitor = request.match_info["name"]
        try:
            (count,) = await writer.row(COUNT.format(visitor))
        except OSError as error:
            return web.json_response({"error": str(error), "instance": name}, status=503)
        return web.json_response({"name": visitor, "visits": int(count), "instance": name}, headers={"Cache-Control": "no-store"})

    async def read_visits(request: web.Request) -> web.Response:
        visitor = request.match_info["name"]
        try:
            count, in_recovery = await reader.row(READ.format(visitor))
        except OSError as error:
            return web.json_response({"error": str(error), "instance": name}, status=503)
        found = {"name": visitor, "visits": int(count), "instance": name, "replica": in_recovery == "t"}
        return web.json_response(found, headers={"Cache-Control": "no-store"})

    app = web.Application()
    app.add_routes(routes)
    if counts:
        app.router.add_get(r"/visits/{name:\w{1,40}}", visit)
        app.router.add_get(r"/visitors/{name:\w{1,40}}", read_visits)
    app.router.add_get("/health", health)
    app.router.add_route("*", "/{rest:.*}", page)
    return app


async def _serve(name: str, delay_s: float, failing: float, address: str = "127.0.0.1:0", counts: str = "") -> None:
    host, port = parse_address(address) or ("127.0.0.1", 0)
    runner = web.AppRunner(make_app(name, delay_s, failing, counts == "visits"), access_log=None)
    await runner.setup()
    site = web.TCPSite(runner, host, port)
    await site.start()
    bound: Any = runner.addresses[0]
    print(bound[1], flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(_serve(sys.argv[1], float(sys.argv[2]), float(sys.argv[3]), *sys.argv[4:]))
