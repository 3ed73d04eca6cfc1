"""Lets a command reach servers with sidecars. It uses the certificate of the agent in its container, or obtains one."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from agent.framework.config import Settings
from agent.runtime import outbound


@contextmanager
def borrowed_identity(settings: Settings) -> Iterator[None]:
    """Serves `outbound.address_blocking` from a thread. Does nothing without mTLS. Raises OSError."""
    if settings.identity is None or not settings.discovery.server:
        yield
        return
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    discovering = asyncio.run_coroutine_threadsafe(_join(settings), loop).result()
    try:
        yield
    finally:
        outbound.use(None)
        loop.call_soon_threadsafe(discovering.cancel)


async def _join(settings: Settings) -> asyncio.Task[None]:
    from agent.fleet.discovery.client import DiscoveryClient
    from agent.fleet.discovery.mesh import MeshDialer
    from agent.fleet.discovery.routes import Routes
    from agent.fleet.identity.authority import ISSUER_NAME
    from agent.fleet.identity.renewal import FAILURES, Renewal
    from agent.proxy.tls_contexts import WorkloadTls
    from agent.proxy.upstream.dialer import Connector
    from agent.runtime.log import Logger
    from agent.runtime.tls.mutual import TlsFiles

    config, connector, trust = settings.identity, Connector(), None
    assert config is not None
    connector.log = Logger("warning", "text")
    if config.issuer is not None:
        renewal = Renewal(config.issuer, config.trust_domain, connector)  # loads the agent's current certificate
        trust = renewal.issuer_context
        if connector.workload is None:
            try:
                await renewal.obtain()
            except FAILURES as error:  # servers without sidecars can still be reached
                connector.log.warning("certificate renewal failed", issuer=config.issuer.url, error=str(error))
    else:
        connector.workload = WorkloadTls(TlsFiles(config.certificate, config.key, config.authorities), config.trust_domain)
    client = DiscoveryClient(settings.discovery, connector.log, lambda: None)
    connector.route = Routes(client.resolved, lambda: not client.connected, lambda: config.mode == "strict", connector.log).route
    outbound.use(MeshDialer(connector))
    return asyncio.create_task(client.run(trust, ISSUER_NAME if trust else None))
