"""Peak resident memory under large overwrites or stalled clients: ``python -m loadtest.memory overwrite|readers``."""

import argparse
import socket
import time
from contextlib import ExitStack
from pathlib import Path

from tests.harness.agent import AgentProcess
from tests.harness.consensus.group import TIMING, Client, Group
from tests.harness.proxy.upstream import Upstream, response

WRITES = 1_200
READERS = 600


def peak_mib(agent: AgentProcess) -> int:
    status = Path(f"/proc/{agent.pid}/status").read_text(encoding="utf-8")
    return int(status.partition("VmHWM:")[2].split()[0]) // 1024


def overwrite(mode: str, voters: int) -> tuple[int, int]:
    """Overwrite one 256 KiB value. Returns the largest agent's peak before and after."""
    timing = {**TIMING, "election": "2s", "replace_after": "10m"}
    with Group(*"abcde"[:voters], consensus={"mode": mode, "voters": voters, "timing": timing}) as group:
        group.wait_for_mode(mode)
        client = Client(group, group.leader())
        idle = max(map(peak_mib, group.agents.values()))
        for number in range(WRITES):
            if (status := client.put("key", f"{number:08}" * 32_768)) != 200:
                raise SystemExit(f"write {number} returned {status}")
        return idle, max(map(peak_mib, group.agents.values()))


def readers(budget: str) -> tuple[int, int]:
    """Request 1 MiB on each connection and never read it. Returns the agent's peak before and after."""
    with Upstream(response(bytes(1 << 20))) as upstream, ExitStack() as stack:
        web = {"hosts": ["*"], "endpoints": [upstream.address]}
        agent = stack.enter_context(AgentProcess({"services": {"web": web}, "http": {"responses_bytes_max": budget}}))
        idle = peak_mib(agent)
        for _ in range(READERS):
            client = stack.enter_context(socket.socket())
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1460)  # with loopback's segment size the kernel buffers it all
            client.settimeout(30)
            client.connect(agent.egress)
            client.sendall(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
            client.recv(1)
        time.sleep(2)
        return idle, peak_mib(agent)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("case", choices=("overwrite", "readers"))
    parser.add_argument("--mode", choices=("ordered", "fast", "byzantine"), default="ordered")
    parser.add_argument("--voters", type=int, choices=(1, 3, 4, 5), default=1)
    parser.add_argument("--budget", default="32MiB", help="http.responses_bytes_max")
    args = parser.parse_args()
    idle, peak = overwrite(args.mode, args.voters) if args.case == "overwrite" else readers(args.budget)
    print(f"idle {idle} MiB, peak {peak} MiB")


if __name__ == "__main__":
    main()
