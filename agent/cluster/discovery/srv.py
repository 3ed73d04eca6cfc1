"""Discovery by SRV records (RFC 2782). Imported only when configured: dnspython costs 7 MB and 0.2 s."""

from dns.asyncresolver import Resolver
from dns.exception import DNSException
from dns.rdtypes.IN.SRV import SRV

from agent.cluster.discovery import ordered
from agent.cluster.discovery.sources import RESOLVE_INTERVAL_S, resolve_each
from agent.core.host_port import Place


class DnsSrv:
    """The targets of an SRV name such as ``_pilotfish._tcp.example``. Priority and weight are ignored, because members are equal.

    `nameservers` and `port` override /etc/resolv.conf.
    """

    def __init__(self, service: str, interval_s: float = RESOLVE_INTERVAL_S, nameservers: tuple[str, ...] = (), port: int = 53) -> None:
        self.name = f"srv:{service}"
        self.left_out = ""
        self.interval_s = interval_s
        self._service = service
        self._nameservers = nameservers
        self._port = port
        self._resolver: Resolver | None = None

    async def find(self) -> tuple[Place, ...]:
        try:
            answer = await self._resolving().resolve(self._service, "SRV", search=True)
        except DNSException as error:
            raise OSError(f"{type(error).__name__}: {error}") from None
        targets = [(record.target.to_text(omit_final_dot=True), record.port) for record in answer if isinstance(record, SRV)]
        ordered(targets)
        found, self.left_out = await resolve_each([(host, port) for host, port in targets if host != "."])
        return ordered(found)

    def _resolving(self) -> Resolver:
        """Create the resolver lazily, so that a missing resolv.conf fails lookups instead of start-up."""
        if self._resolver is None:
            self._resolver = Resolver(configure=not self._nameservers)
            if self._nameservers:
                self._resolver.nameservers = list(self._nameservers)
                self._resolver.port = self._port
        return self._resolver

    async def close(self) -> None:
        """Nothing to release."""
