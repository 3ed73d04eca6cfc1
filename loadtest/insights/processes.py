"""Confirms failure prediction on real processes, in real time and with default settings. Takes about 25 minutes."""

import multiprocessing
import os
import resource
import socket
import time
from contextlib import ExitStack, suppress
from math import exp
from mmap import mmap
from random import Random

import psutil

from tests.harness.agent import AgentProcess

LIMIT = 128 * 2**20
CHUNK = 64 * 1024
DESCRIPTORS = 1_024
LIFE_S = 24 * 60
KINDS = ("memory leak", "leak under GC", "descriptor leak", "GC sawtooth", "cache warm-up")


def application(kind: str, listener: socket.socket) -> None:
    """Exits when it runs out of descriptors or, in place of the OOM killer, when its resident memory passes the limit."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTORS, DESCRIPTORS))
    own, random, start, leaked = psutil.Process(), Random(1), time.monotonic(), 0.0
    room, held = (LIMIT - own.memory_info().rss) / CHUNK, []
    with listener, suppress(OSError):
        while own.memory_info().rss < LIMIT:
            time.sleep(1)
            age, leaked = time.monotonic() - start, leaked + random.expovariate(LIFE_S)
            garbage = age % 95 / 95
            shares = (leaked, 0.85 * leaked + 0.15 * garbage, 0, 0.4 + 0.45 * garbage, 0.88 * (1 - exp(-age / 500)))
            wanted = int(room * shares[KINDS.index(kind)])
            del held[wanted:]
            while len(held) < wanted:
                held.append(mmap(-1, CHUNK))
                held[-1].write(b"x" * CHUNK)
            while kind == "descriptor leak" and own.num_fds() < leaked * DESCRIPTORS:
                os.open(os.devnull, os.O_RDONLY)


def main() -> None:
    with ExitStack() as stack:
        running = {}
        for kind in KINDS:
            with socket.create_server(("127.0.0.1", 0)) as listener:
                process = multiprocessing.get_context("spawn").Process(target=application, args=(kind, listener), daemon=True)
                process.start()
                stack.callback(process.kill)
                config = {"listen": {"ingress": "127.0.0.1:0"}, "application": {"endpoints": [f"127.0.0.1:{listener.getsockname()[1]}"]}}
            running[kind] = process, stack.enter_context(AgentProcess({**config, "insights": {"memory_limit": LIMIT}}))
        warned, failed = {}, {}
        while len(failed) < sum("leak" in kind for kind in KINDS):
            time.sleep(1)
            for kind, (process, agent) in running.items():
                if event := agent.event("failure predicted"):
                    warned.setdefault(kind, (time.monotonic(), event["seconds_left"]))
                if not process.is_alive():
                    failed.setdefault(kind, time.monotonic())
        print("| process | predicted time left | actual | agent CPU seconds |\n|---|---|---|---|")
        for kind, (_, agent) in running.items():
            predicted = f"{warned[kind][1] / 60:.1f} min" if kind in warned else "no alarm"
            actual = (
                "survived" if kind not in failed else f"{(failed[kind] - warned[kind][0]) / 60:.1f} min" if kind in warned else "failed"
            )
            print(f"| {kind} | {predicted} | {actual} | {sum(psutil.Process(agent.pid).cpu_times()[:2]):.1f} |", flush=True)
