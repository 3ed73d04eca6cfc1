"""Ways to break processes, links and disks. Each fault is a context manager."""

import signal
import subprocess
import threading
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil

from tests.harness.net.namespace import run
from tests.harness.net.slow_link import SlowLink

STUTTER_S = 0.4
SLOW_SYNC_MS = 300
FOREVER_MS = 10**9
FIRST_GROUP = 20_000


@contextmanager
def paused(*pids):
    with ExitStack() as stack:
        for pid in pids:
            with suppress(psutil.NoSuchProcess):
                process = psutil.Process(pid)
                process.send_signal(signal.SIGSTOP)
                stack.callback(process.send_signal, signal.SIGCONT)
        yield


@contextmanager
def stuttering(pid):
    """The process runs for a fifth of every half second, as under a CPU limit."""
    done = threading.Event()

    def stutter():
        while not done.wait(STUTTER_S / 4):
            with paused(pid):
                done.wait(STUTTER_S)

    thread = threading.Thread(target=stutter)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


@contextmanager
def _applied_to(links, begin, end):
    for link in links:
        begin(link)
    try:
        yield
    finally:
        for link in links:
            end(link)


def refusing(*links):
    return _applied_to(links, SlowLink.refuse, SlowLink.accept)


def stalled(*links):
    return _applied_to(links, SlowLink.stall, SlowLink.flow)


def delayed(round_trip_s, *links):
    return _applied_to(links, lambda link: setattr(link, "latency_s", round_trip_s / 2), lambda link: setattr(link, "latency_s", 0.0))


@contextmanager
def dropping(*matches):
    """Silently drop the packets that match any of these nftables expressions. A drop on output would tell the sender."""
    marks = "\n".join(f"{match} meta mark set 1" for match in matches)
    output = f"chain out {{\ntype filter hook output priority 0;\n{marks}\n}}"
    drop = "chain in {\ntype filter hook input priority 0;\nmeta mark 1 drop\n}"
    run("nft", "-f", "-", stdin=f"table ip fault {{\n{output}\n{drop}\n}}\n")
    try:
        yield
    finally:
        run("nft", "delete", "table", "ip", "fault")


def open_flows(pid, is_peer):
    """For `dropping`: both directions of a process's TCP connections to the addresses that `is_peer` accepts.

    Each expression names both ends, because the kernel gives the same local port to connections with other destinations.
    """
    connections = psutil.Process(pid).net_connections("tcp")
    selected = [connection for connection in connections if connection.raddr and is_peer(connection.raddr)]
    assert selected, "the process has no connection to that peer"
    outgoing = [_packets(connection.laddr, connection.raddr) for connection in selected]
    incoming = [_packets(connection.raddr, connection.laddr) for connection in selected]
    return outgoing + incoming


def _packets(source, destination):
    return f"ip saddr {source.ip} tcp sport {source.port} ip daddr {destination.ip} tcp dport {destination.port}"


class Machines:
    """Gives each agent a group ID, by which the firewall knows its packets, and a disk of its own."""

    def __init__(self, folder, *names):
        self._folder = folder
        self._groups = {name: FIRST_GROUP + number for number, name in enumerate(names)}
        self._library = folder / "faulty_disk.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", self._library, Path(__file__).with_name("faulty_disk.c")], check=True)

    def wrapper(self, name):
        """The prefix of the agent's command line."""
        group = ("setpriv", "--regid", str(self._groups[name]), "--clear-groups")
        return (*group, *self.disk_wrapper(name))

    def disk_wrapper(self, name):
        """A prefix for disk faults alone, which needs no privileges."""
        return ("env", f"LD_PRELOAD={self._library}", f"FAULTY_DISK={self._delay_file(name)}")

    def wrappers(self):
        return {name: self.wrapper(name) for name in self._groups}

    def packets(self, name, address):
        """For `dropping`: this agent's packets to a host, or to `host:port`."""
        host, _, port = address.partition(":")
        return f"meta skgid {self._groups[name]} ip daddr {host}" + (f" tcp dport {port}" if port else "")

    def separated(self, hosts, first, second):
        return dropping(self.packets(first, hosts[second]), self.packets(second, hosts[first]))

    def slow_disk(self, name):
        return self._delayed_syncs(name, SLOW_SYNC_MS)

    def hung_disk(self, name):
        return self._delayed_syncs(name, FOREVER_MS)

    def _delay_file(self, name):
        return self._folder / f"{name}.disk"

    @contextmanager
    def _delayed_syncs(self, name, delay_ms):
        self._delay_file(name).write_text(str(delay_ms))
        try:
            yield
        finally:
            self._delay_file(name).unlink()
