"""Finds the pods behind the addresses of plaintext callers."""

import time
from contextlib import suppress
from datetime import datetime
from ipaddress import ip_address
from typing import Any, Final

from agent.cli.callers.edges import Source
from agent.cli.kubectl import Kubectl, KubectlError

LOOKUPS_MAX: Final = 64
CLOCK_SKEW_S: Final = 2.0


def name_pods(kubectl: Kubectl, sources: list[Source]) -> None:
    """Set each source's pod. Addresses are reused, so it is the last one that was created before the call."""
    addresses = list(dict.fromkeys(source.address for source in sources))[:LOOKUPS_MAX]
    holders = {address: _holders(kubectl, address) for address in addresses}
    for source in sources:
        called_at = time.time() - source.idle_s
        earlier = [pod for pod in holders.get(source.address, ()) if _created_at(pod) <= called_at + CLOCK_SKEW_S]
        if earlier:
            source.pod = "{namespace}/{name}".format_map(max(earlier, key=_created_at)["metadata"])


def _holders(kubectl: Kubectl, address: str) -> list[dict[str, Any]]:
    with suppress(KubectlError, ValueError):  # a role for one namespace gets the addresses alone
        plain = str(ip_address(address.removeprefix("::ffff:")))
        found = kubectl.items("pods", "--all-namespaces", f"--field-selector=status.podIP={plain}")
        return [pod for pod in found if pod["status"].get("podIP") == plain and not pod["spec"].get("hostNetwork")]
    return []


def _created_at(pod: dict[str, Any]) -> float:
    return datetime.fromisoformat(pod["metadata"]["creationTimestamp"]).timestamp()


def describe(source: Source) -> str:
    return f"pod {source.pod} ({source.address})" if source.pod else source.address
