"""Decides which peers are local, which may describe the client, and what they say about it."""

from functools import lru_cache
from ipaddress import ip_address, ip_network

from agent.core.http.head import RequestHead
from agent.proxy.http.config import HeaderPolicy


def may_be_gateway(peer: bytes, policy: HeaderPolicy) -> bool:
    """Whether the peer's forwarding headers may name the scheme, host and prefix."""
    if not policy.trust_forwarded:
        return False
    return policy.forwarded == "off" or not _is_outsider(peer, policy.trusted_proxies)


@lru_cache(maxsize=4096)
def _is_outsider(peer: bytes, trusted: tuple[str, ...]) -> bool:
    try:
        address = ip_address(peer.decode("latin-1"))
    except ValueError:
        return False  # a Unix socket
    return address.is_global and not any(address in ip_network(network, strict=False) for network in trusted)


def gateway_chain(head: RequestHead, peer: bytes, policy: HeaderPolicy) -> bytes:
    """Return X-Forwarded-For as the peer's application sent it, without the entry that its own sidecar added."""
    chain = head.get(b"x-forwarded-for") or b""
    earlier, _, last = chain.rpartition(b",")
    last = last.strip()
    has_sidecar = (head.get(b"via") or b"").endswith(b" " + policy.via.encode("latin-1"))
    return earlier.rstrip() if has_sidecar and (last == peer or _is_loopback(last)) else chain


def original_client(head: RequestHead, peer: bytes, policy: HeaderPolicy) -> bytes:
    """Return the client behind any gateways: the last outsider in X-Forwarded-For, which may have forged the entries before its own."""
    chain = gateway_chain(head, peer, policy) if may_be_gateway(peer, policy) else b""
    if not ends_with_client(chain):
        return peer
    addresses = [address.strip() for address in chain.split(b",")]
    for address in reversed(addresses):
        if _is_outsider(address, policy.trusted_proxies):
            return address
    return addresses[0]


def is_originally_https(head: RequestHead, peer: bytes, policy: HeaderPolicy, is_https: bool) -> bool:
    """Whether the client behind any gateways used HTTPS. `is_https` describes the peer's own connection."""
    claimed = head.get(b"x-forwarded-proto")
    if is_https or claimed is None or not may_be_gateway(peer, policy):
        return is_https
    return claimed.partition(b",")[0].strip().lower() == b"https"


def ends_with_client(chain: bytes) -> bool:
    """Whether the chain can stand without the peer. A loopback address would make a remote client look local."""
    last = chain.rpartition(b",")[2].strip()
    return last != b"" and not _is_loopback(last)


def _is_loopback(address: bytes) -> bool:
    return address.startswith((b"127.", b"::ffff:127.")) or address == b"::1"


def is_local(client: bytes) -> bool:
    """Return whether the client is on this host. An empty address means a Unix socket."""
    return not client or client.startswith(b"127.") or client == b"::1"
