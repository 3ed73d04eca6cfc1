"""A minimal Maelstrom substitute: runs nodes and clients over a faulty network and checks the history."""

import asyncio
import json
import sys
import tempfile
import time
from collections.abc import Sequence
from random import Random
from typing import Any, Final

from msgspec import Struct

from tests.simulators.history.operation import Recorder, dump
from tests.simulators.maelstrom.workloads import WORKLOADS, Body, Workload, definite

LINE_BYTES_MAX: Final = 16 << 20
INIT_S: Final = 30.0
SETTLE_S: Final = 30.0
"""Time allowed for all nodes' final reads to converge after the network heals."""


class MaelstromRun(Struct, frozen=True):
    workload: str = "lin-kv"
    nodes: int = 3
    clients: int = 6
    seconds: float = 10.0
    latency_s: float = 0.005
    """Mean one-way latency between nodes, exponentially distributed. Clients have none."""
    loss: float = 0.0
    partition: bool = False
    """Split the network into two random sides for half of the time."""
    partition_s: float = 3.0
    client_timeout_s: float = 1.0
    seed: int = 1


class Result(Struct, frozen=True):
    good: bool
    text: str
    answered: int
    failed: int
    unknown: int
    p50_ms: float
    p99_ms: float
    between: int
    """Messages between nodes."""
    history: str
    """In the line format of `tests/simulators/history/operation.py`."""
    stderr: str


class Runner:
    """Runs one plan. `command` starts a node."""

    def __init__(self, plan: MaelstromRun, command: Sequence[str]) -> None:
        self.plan = plan
        self.names = [f"n{number}" for number in range(1, plan.nodes + 1)]
        self._command = command
        self._random = Random(plan.seed)
        self._processes: dict[str, asyncio.subprocess.Process] = {}
        self._waiting: dict[tuple[str, int], asyncio.Future[Body]] = {}
        self._number = 0
        self._side: dict[str, int] = dict.fromkeys(self.names, 0)
        self._recorder = Recorder(time.monotonic)
        self._workload: Workload = WORKLOADS[plan.workload](Random(plan.seed))
        self._failed = 0
        self._between = 0

    async def run(self) -> Result:
        with tempfile.TemporaryFile() as stderr:
            try:
                await self._start(stderr)
                finals = await self._play()
            finally:
                for process in self._processes.values():
                    if process.returncode is None:
                        process.kill()
                    await process.wait()
            stderr.seek(0)
            log_text = stderr.read().decode(errors="replace")
        operations = self._recorder.operations
        good, text = self._workload.check_history(operations, finals)
        latencies = sorted(one.end - one.start for one in operations if one.known) or [0.0]
        return Result(
            good,
            text,
            sum(one.known for one in operations),
            self._failed,
            sum(not one.known for one in operations),
            latencies[len(latencies) // 2] * 1e3,
            latencies[len(latencies) * 99 // 100] * 1e3,
            self._between,
            dump(operations),
            log_text,
        )

    async def _start(self, stderr: Any) -> None:
        pipe = asyncio.subprocess.PIPE
        self._pumps = []
        for name in self.names:
            process = await asyncio.create_subprocess_exec(*self._command, stdin=pipe, stdout=pipe, stderr=stderr, limit=LINE_BYTES_MAX)
            self._processes[name] = process
            self._pumps.append(asyncio.create_task(self._pump(process)))
        init = [self._call("c0", name, {"type": "init", "node_id": name, "node_ids": self.names}, INIT_S) for name in self.names]
        for response in await asyncio.gather(*init):
            if response is None or response["type"] != "init_ok":
                raise RuntimeError(f"a node answered init with {response}")
        if self._workload.final_read:
            topology = {name: [other for other in self.names if other != name] for name in self.names}
            await asyncio.gather(*(self._call("c0", name, {"type": "topology", "topology": topology}, INIT_S) for name in self.names))

    async def _play(self) -> list[Body]:
        deadline = time.monotonic() + self.plan.seconds
        nemesis = asyncio.create_task(self._nemesis())
        await asyncio.gather(*(self._client(number, deadline) for number in range(1, self.plan.clients + 1)))
        nemesis.cancel()
        self._side = dict.fromkeys(self.names, 0)
        return await self._final_reads() if self._workload.final_read else []

    async def _final_reads(self) -> list[Body]:
        """Read all nodes until they agree or time runs out, and return the last reads."""
        deadline = time.monotonic() + SETTLE_S
        while True:
            responses = await asyncio.gather(*(self._call("c0", name, {"type": "read"}, SETTLE_S) for name in self.names))
            finals = [response or {"messages": []} for response in responses]
            distinct = {json.dumps(sorted(final["messages"])) for final in finals}
            if len(distinct) == 1 or time.monotonic() > deadline:
                return finals
            await asyncio.sleep(0.2)

    # -- the network

    async def _pump(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdout is not None
        while line := await process.stdout.readline():
            message = json.loads(line)
            if message["dest"] in self._processes:
                self._between += 1
                if self._random.random() >= self.plan.loss:
                    delay_s = self._random.expovariate(1 / self.plan.latency_s) if self.plan.latency_s else 0.0
                    asyncio.get_running_loop().call_later(delay_s, self._deliver, message, line)
            else:
                waiting = self._waiting.pop((message["dest"], message["body"].get("in_reply_to")), None)
                if waiting is not None and not waiting.done():
                    waiting.set_result(message["body"])

    def _deliver(self, message: dict[str, Any], line: bytes) -> None:
        # Check the partition on delivery, so that in-flight messages are lost too.
        if self._side[message["src"]] == self._side[message["dest"]]:
            self._write(message["dest"], line)

    def _write(self, name: str, line: bytes) -> None:
        stdin = self._processes[name].stdin
        if stdin is not None and not stdin.is_closing():
            stdin.write(line)

    async def _nemesis(self) -> None:
        while self.plan.partition:
            await asyncio.sleep(self.plan.partition_s)
            names = self._random.sample(self.names, len(self.names))
            cut = self._random.randint(1, max(1, len(names) - 1))
            self._side = {name: int(index < cut) for index, name in enumerate(names)}
            await asyncio.sleep(self.plan.partition_s)
            self._side = dict.fromkeys(self.names, 0)

    # -- clients

    async def _call(self, client: str, node: str, body: Body, timeout_s: float) -> Body | None:
        self._number += 1
        number = self._number
        waiting: asyncio.Future[Body] = asyncio.get_running_loop().create_future()
        self._waiting[client, number] = waiting
        self._write(node, json.dumps({"src": client, "dest": node, "body": {**body, "msg_id": number}}).encode() + b"\n")
        try:
            return await asyncio.wait_for(waiting, timeout_s)
        except TimeoutError:
            self._waiting.pop((client, number), None)
            return None

    async def _client(self, number: int, deadline: float) -> None:
        """Run sequential operations against one node. As in Jepsen, an unknown outcome starts a new logical process."""
        node = self.names[number % len(self.names)]
        process = number
        while time.monotonic() < deadline:
            operation, body = self._workload.request(self._recorder, process)
            response = await self._call(f"c{number}", node, body, self.plan.client_timeout_s)
            if response is None or not definite(response):
                process += self.plan.clients
                continue
            self._workload.answered(self._recorder, operation, response)
            if response["type"] == "error" and not operation.known:
                self._failed += 1
                await asyncio.sleep(0.05)


def run(plan: MaelstromRun, command: Sequence[str] = (sys.executable, "-m", "tests.simulators.maelstrom", "node")) -> Result:
    return asyncio.run(Runner(plan, command).run())
