"""A private network namespace, in which a test may add addresses and drop packets. Needs root."""

import contextlib
import ctypes
import os
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.harness.programs import require_program

NEW_NETWORK = 0x40000000


@contextlib.contextmanager
def own_network(*addresses: str) -> Iterator[None]:
    """Move this thread and its children to a new loopback-only namespace with these addresses (``address/bits``)."""
    if sys.platform != "linux":
        pytest.skip("network namespaces need Linux")
    libc = ctypes.CDLL(None, use_errno=True)
    before = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    try:
        if libc.unshare(NEW_NETWORK) != 0:
            pytest.skip(f"no new network namespace: {os.strerror(ctypes.get_errno())}")
        try:
            run("ip", "link", "set", "lo", "up")
            for address in addresses:
                # Without nodad, IPv6 addresses cannot be bound until duplicate address detection finishes.
                run("ip", "address", "add", address, "dev", "lo", *(["nodad"] if ":" in address else []))
            yield
        finally:
            if libc.setns(before, NEW_NETWORK) != 0:
                os._exit(70)  # every later test would run in the wrong network
    finally:
        os.close(before)


def run(*words: str, stdin: str = "") -> None:
    """Run a command. Skips the test if the program is missing or the kernel does not support the operation."""
    command = [require_program(words[0]), *words[1:]]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    if any(sign in done.stderr for sign in ("not permitted", "not supported", "No such file", "can't initialize")):
        pytest.skip(f"{' '.join(words)}: {done.stderr.strip()}")
    assert done.returncode == 0, done.stderr
