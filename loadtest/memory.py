"""Peak resident memory under large overwrites or stalled clients: ``python -m loadtest.memory overwrite|global|readers``."""

import argparse
import time
from pathlib import Path

from tests.harness.agent import AgentProcess
from tests.harness.consensus.group import TIMING, Client, Group
from tests.harness.consensus.regions import GlobalClient, RegionGroups
from tests.harness.proxy.stalled_clients import PROTOCOLS, StalledClients

WRITES = 1_200
ATTEMPTS = 5
VALUE_BYTES = 256 * 1024
READERS = 600
PATIENT = {**TIMING, "election": "2s", "replace_after": "10m"}


def peak_mib(agent: AgentProcess) -> int:
    status = Path(f"/proc/{agent.pid}/status").read_text(encoding="utf-8")
    return int(status.partition("VmHWM:")[2].split()[0]) // 1024


def overwrite(mode: str, voters: int) -> tuple[int, int]:
    """Overwrite one 256 KiB value. Returns the largest agent's peak before and after."""
    with Group(*"abcde"[:voters], consensus={"mode": mode, "voters": voters, "timing": PATIENT}) as group:
        group.wait_for_mode(mode)
        leader = group.leader()
        followers = [name for name in group.agents if name != leader]  # only they use the fast path
        return _overwrite(group, Client(group, followers[0] if mode == "fast" and followers else leader), VALUE_BYTES)


def overwrite_global() -> tuple[int, int]:
    """The same for a global key, with regions of three agents and one. The key counts towards the limit of 256 KiB."""
    with RegionGroups({"eu": ("a", "b", "c"), "us": ("d",)}, consensus={"timing": PATIENT}) as regions:
        regions.leading()
        return _overwrite(regions, GlobalClient(regions, "a"), VALUE_BYTES - 1024)


def _overwrite(group: Group, client: Client, size: int) -> tuple[int, int]:
    idle = max(map(peak_mib, group.agents.values()))
    for number in range(WRITES):
        if not any(client.put("key", f"{number:08}" * (size // 8)) == 200 for _ in range(ATTEMPTS)):
            raise SystemExit(f"write {number} failed {ATTEMPTS} times")
    return idle, max(map(peak_mib, group.agents.values()))


def readers(protocol: str, budget: str) -> tuple[int, int]:
    """Request 1 MiB on each connection and never read it. Returns the agent's peak before and after."""
    with StalledClients(protocol, bytes(1 << 20), budget) as clients:
        idle = peak_mib(clients.agent)
        for _ in range(READERS):
            clients.stall()
        time.sleep(2)
        return idle, peak_mib(clients.agent)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("case", choices=("overwrite", "global", "readers"))
    parser.add_argument("--mode", choices=("ordered", "fast", "byzantine"), default="ordered")
    parser.add_argument("--voters", type=int, choices=(1, 3, 4, 5), default=1)
    parser.add_argument("--budget", default="32MiB", help="http.responses_bytes_max")
    parser.add_argument("--protocol", choices=PROTOCOLS, default="http1")
    args = parser.parse_args()
    if args.case == "readers":
        idle, peak = readers(args.protocol, args.budget)
    else:
        idle, peak = overwrite_global() if args.case == "global" else overwrite(args.mode, args.voters)
    print(f"idle {idle} MiB, peak {peak} MiB")


if __name__ == "__main__":
    main()
