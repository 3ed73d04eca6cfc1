"""Finds the cluster's DNS domain."""

import functools
import re
from contextlib import suppress
from pathlib import Path


@functools.cache
def cluster_domain() -> str:
    """Read from the search path that the kubelet gives every pod."""
    with suppress(OSError):
        if match := re.search(r"^search\b.*?[ \t]svc\.(\S+)", Path("/etc/resolv.conf").read_text(encoding="latin-1"), re.MULTILINE):
            return match[1].rstrip(".")
    return "cluster.local"
