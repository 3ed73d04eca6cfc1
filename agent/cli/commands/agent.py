"""``pilotfish agent``: run one agent until a signal ends it."""

import argparse
import asyncio
import os
import signal
import sys
import threading
from pathlib import Path
from typing import Final

import uvloop

from agent.app import loop_errors
from agent.app.agent import Agent
from agent.app.config_env import redact_substitutions
from agent.app.memory_defaults import process_limit
from agent.app.port_claims import PortClaims
from agent.app.reload import Reloader
from agent.app.settings import ConfigError, add_config, load_and_warn
from agent.cli.messages import fail
from agent.core.queue_budget import queue_budget
from agent.core.units import quantity
from agent.fleet.kubernetes.declared_probes import ProbeConfig, probe_config
from agent.framework.build import has_native_module
from agent.framework.config import Settings
from agent.proxy.addresses import listen_addresses, parse_address
from agent.proxy.downstream.listener import ListenError
from agent.proxy.plugins.loader import PluginError
from agent.runtime.byte_budget import shared_budget
from agent.runtime.call_graph import name_tasks
from agent.runtime.deferred_roots import deferred_roots
from agent.runtime.log import Logger
from agent.runtime.reuseport import has_listener
from agent.runtime.sockets import open_files

LEFT_S: Final = 2.0
"""Grace period after shutdown for work that plugins left running."""
SWITCH_INTERVAL_S: Final = 0.0005
"""How long the event loop and a thread may keep the GIL from each other. With Python's 5 ms, a thread that parses a file or a prompt
would add that much to each of a request's steps, and a busy loop as much to each commit.
"""
FIRST_POLL_S: Final = 0.05
"""Poll interval until another process first appears. A container's first process always lives longer than this."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_config(parser)
    parser.add_argument("--replace", action="store_true", help="share ports with a running agent that has another file, until it stops")
    parser.add_argument("--probes", metavar="JSON", type=probe_config, help="the application's Kubernetes probes; set by the injector")
    parser.add_argument(
        "--until-alone",
        metavar="TIME",
        help="for Job pods with a shared process namespace: exit after no other user's process has run for this long, such as 3s",
    )


def run(args: argparse.Namespace) -> int:
    if args.config is None:
        return fail("agent", "--config FILE is required", 2)
    with deferred_roots():
        import aiohttp  # noqa: F401
    try:
        settings = load_and_warn(Path(args.config), os.environ)
    except ConfigError as error:
        print(error, file=sys.stderr)
        return 2
    alone_s = quantity(args.until_alone, "duration") if args.until_alone else 0.0
    if alone_s is None:
        return fail("agent", f"--until-alone: found {args.until_alone!r}, expected a duration such as 3s", 2)
    return serve(Path(args.config), settings, alone_s, args.probes, replaces=args.replace)


def serve(path: Path, settings: Settings, alone_s: float = 0.0, probes: ProbeConfig | None = None, *, replaces: bool = False) -> int:
    """Run until signalled, or until the pod's other processes have been gone for `alone_s`. Return the exit code."""
    log = Logger(settings.log.level, settings.log.format)
    claims = PortClaims(path)
    places = _shareable_places(settings)
    claims.claim(places.values())  # first, so that two agents that start together cannot miss each other
    taken = [address for address, place in places.items() if claims.is_taken(*place)]
    if taken and not replaces:
        error = (
            f"an agent with another configuration file listens on {' and '.join(taken)}; "
            "stop it, change this agent's `listen` addresses, or pass --replace if it is about to stop"
        )
        log.error("cannot start", error=error)
        return 2

    async def main() -> int:
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(loop_errors.report)
        name_tasks(loop)
        code = await _serve(path, settings, log, alone_s, probes, claims)
        if settings.plugins:
            end_within(LEFT_S, code, log)
        return code

    return uvloop.run(main())


def end_within(seconds: float, code: int, log: Logger) -> None:
    """Force an exit after `seconds`. Python would wait forever for a plugin's stuck thread or uncancellable task."""

    def end() -> None:
        threads = [thread.name for thread in threading.enumerate() if not thread.daemon and thread is not threading.main_thread()]
        log.warning("plugins left work behind that does not end", threads=threads[:10])
        os._exit(code)

    timer = threading.Timer(seconds, end)
    timer.daemon = True
    timer.start()


async def _serve(path: Path, settings: Settings, log: Logger, alone_s: float, probes: ProbeConfig | None, claims: PortClaims) -> int:
    from agent.access.pod_guard import needs_pod_guard, refuse_fleet_changes
    from agent.admin.server import AdminServer

    agent = Agent(settings, log)
    agent.memory.limit_bytes = process_limit(os.environ)
    agent.memory.steer(shared_budget())
    queue_budget().follow(agent.memory.limit_bytes)
    files = open_files()
    agent.path.limiter.clients_max = files // 2  # each client may also need an upstream connection
    if agent.path.limiter.clients_max < settings.http.connections_max:
        clients, wanted = agent.path.limiter.clients_max, settings.http.connections_max
        text = (
            f"the open file limit of {files} allows {clients} client connections, fewer than http.connections_max ({wanted}); "
            f"if you need more, raise the hard limit (ulimit -Hn, LimitNOFILE) to {2 * wanted}"
        )
        log.warning("few open files", text=text, files_max=files, clients_max=clients, wanted=wanted)
    reloader = Reloader(path, agent, log)
    admin = AdminServer(agent, agent.features, reloader.reload)
    probe_server = None
    if probes is not None:
        from agent.fleet.kubernetes.probes import ProbeServer

        probe_server = ProbeServer(probes)
    health_middlewares = [probe_server.kubelet.observe] if probe_server is not None else []
    if needs_pod_guard(settings, os.environ):
        agent.admin_middlewares.append(refuse_fleet_changes)
    shared = _addresses_in_use(settings)
    try:
        if probe_server is not None:
            await probe_server.start()
        await agent.start()
        await admin.start(settings.listen.admin, listen_addresses(settings.listen.health), health_middlewares)
        agent.started(admin.address)
        agent.collector.start()
        sys.setswitchinterval(SWITCH_INTERVAL_S)
    except (PluginError, ListenError, OSError) as error:
        log.error("cannot start", error=redact_substitutions(str(error)))
        return 2
    if shared:
        text = (
            f"another process, probably an agent, already listens on {' and '.join(shared)}, and each connection now reaches either one; "
            "stop the other process to finish the restart"
        )
        log.warning("ports shared", text=text, addresses=shared)
    stop = agent.shutdown
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    loop.add_signal_handler(signal.SIGHUP, reloader.request, "SIGHUP")
    reloader.start()
    addresses = {"admin": admin.address, "health": admin.health_addresses, **agent.addresses}
    log.info("ready", id=agent.agent_id, pid=os.getpid(), native=has_native_module(), **addresses)
    leaving = loop.create_task(_stop_when_alone(alone_s, log, stop)) if alone_s else None
    await stop.wait()
    if leaving is not None:
        leaving.cancel()
    reloader.stop()
    claims.release()
    await agent.drain()
    await agent.stop()
    await admin.stop()
    if probe_server is not None:
        await probe_server.stop()
    return agent.exit_code


def _shareable_places(settings: Settings) -> dict[str, tuple[str, int]]:
    """Return the host and port of each address that another process could bind too."""
    listen = settings.listen
    if not listen.reuse_port:
        return {}
    listeners = (listen.egress, listen.ingress, listen.transparent, listen.admin, listen.health, *listen.tcp.values())
    places = {address: parse_address(address) for listener in listeners for address in listen_addresses(listener)}
    return {address: place for address, place in places.items() if place is not None and place[1]}


def _addresses_in_use(settings: Settings) -> list[str]:
    """Return the egress and admin addresses that this agent would share with another process. Call it before the agent listens."""
    listen = settings.listen
    if not listen.reuse_port:
        return []
    in_use = []
    for address in (*listen_addresses(listen.egress), listen.admin):
        host, port = parse_address(address) or ("", 0)
        if port and has_listener(host, port):
            in_use.append(address)
    return in_use


async def _stop_when_alone(alone_s: float, log: Logger, stop: asyncio.Event) -> None:
    """Set `stop` once other processes have appeared and then been gone for `alone_s`."""
    from agent.app.pod_activity import others_have_processes

    loop = asyncio.get_running_loop()
    last = None
    while last is None or loop.time() - last < alone_s:
        if others_have_processes(os.getuid()):
            last = loop.time()
        await asyncio.sleep(FIRST_POLL_S if last is None else min(alone_s / 3, 1.0))
    log.info("application_exited", seconds=alone_s)
    stop.set()
