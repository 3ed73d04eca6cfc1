"""Selects keys or certificates for either end of the control stream, defaulting to the cluster's."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from agent.core.security import StreamSecurity, key_bytes

if TYPE_CHECKING:
    from agent.cluster.node import ClusterNode
    from agent.runtime.tls.mutual import MutualTls


def secured(config: StreamSecurity, node: ClusterNode | None) -> tuple[Callable[[], tuple[bytes, ...]], MutualTls | None]:
    """Return a function that supplies the current keys, and the TLS settings. Raises OSError if a file is unreadable.

    Keys inherited from the cluster are available once it is running.
    """
    tls = config.tls
    if tls is None and not config.keys and not config.plaintext and node is not None:
        if node.tls is not None:
            return tuple, node.tls  # the cluster reloads its files
        tls = node.config.tls
        if tls is None:
            return lambda: node.keys.ring.keys if node.keys.ring is not None else (), None
    if tls is not None:
        from agent.runtime.tls.mutual import MutualTls, TlsFiles

        return tuple, MutualTls(TlsFiles(tls.certificate, tls.key, tls.authorities), tls.trust_domain, tls.paths)
    keys = tuple(key_bytes(text) for text in config.keys)
    return lambda: keys, None
