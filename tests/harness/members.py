"""Agents with workload certificates under `access.members`, and a bare peer that speaks their protocol."""

import json
import sqlite3
from contextlib import asynccontextmanager, closing
from types import SimpleNamespace
from unittest.mock import Mock

import msgspec

from agent.core.security import key_bytes
from agent.documents.config import DocumentsConfig
from agent.documents.forwarding.forwarder import Outcome
from agent.documents.forwarding.rpc import Rpc
from agent.documents.replication.network import Network
from agent.proxy.tls_contexts import WorkloadTls
from tests.harness.cluster.mesh import KEY
from tests.harness.documents.regions import REPLICATION_PORT, DocumentRegions, region_of
from tests.harness.net.certificate_authority import Authority
from tests.harness.wait import until

SECRET = "s" * 32


def spiffe_id(account):
    return f"spiffe://cluster.local/ns/test/sa/{account}"


class GuardedRegions(DocumentRegions):
    """Stores run as the account `data`, and `REGION-ACCOUNT-client` as ACCOUNT.

    A client's own agent allows everything, so every refusal is a data agent's. `grants` are by account.
    """

    def __init__(self, directory, *names, grants, mode="strict", **options):
        super().__init__(directory, *names, relayed=False, **options)
        self.authority = Authority()
        self.grants = grants
        self.mode = mode
        self._certificates = {}

    def certificate(self, account):
        if account not in self._certificates:
            self._certificates[account] = self.authority.write(self.directory / f"svid-{account}", spiffe_id(account))
        return self._certificates[account]

    def config(self, name):
        config = super().config(name)
        is_client = self.is_client(name)
        config["identity"] = msgspec.to_builtins(self.certificate(name.split("-")[1] if is_client else "data"))
        config["documents"]["bind"] = f"{self.hosts[name]}:{REPLICATION_PORT}"
        grants = {f"/ns/test/sa/{account}": granted for account, granted in self.grants.items()}
        config["access"] = {"anonymous": "admin"} if is_client else {"anonymous": "operator", "grants": grants}
        if self.strong:
            del config["consensus"]["hierarchy"]
            if name not in self.gateways.values():
                config["consensus"] = {"bind": config["consensus"]["bind"], "role": "client"}
        if self.mode:
            config["access"]["members"] = {"mode": self.mode, "data_agents": ["/ns/test/sa/data"]}
        if not is_client or not self.mode:
            config["rooms"] = {"browser": {"listen": f"{self.hosts[name]}:15031", "secrets": [SECRET]}}
        if self.mode and not is_client:
            config["access"]["audit"] = {"directory": str(self.directory / f"{name}-audit"), "requests": "all"}
        return config

    def records(self, decision="denied"):
        """From the stores' audit trails."""
        found = []
        for file in self.directory.glob("*-audit/audit.sqlite"):
            with closing(sqlite3.connect(file)) as journal:
                found += [json.loads(record) for (record,) in journal.execute("SELECT record FROM records ORDER BY position")]
        return [record for record in found if record["decision"] == decision]

    @asynccontextmanager
    async def peer(self, account, store, name="eu/peer", key=KEY, waits=True):
        """Connects to a store. Without `account`, it has only the cluster's key."""
        tls = WorkloadTls(self.certificate(account), "cluster.local") if account else None
        network = Network(DocumentsConfig(), "blue", name, Mock(), lambda: (key_bytes(key),), tls)
        network.transport.needs_key_with_tls = True
        rpc = Rpc(network, None, Mock())
        owner = f"{region_of(store)}/{store}"
        network.require("test", {owner: (self.hosts[store], REPLICATION_PORT)})

        async def call(operation, query):
            return msgspec.msgpack.decode(await rpc.call(owner, operation, msgspec.msgpack.encode(query)), type=Outcome)

        try:
            if waits:
                await until(lambda: owner in network.connected)
            yield SimpleNamespace(network=network, rpc=rpc, owner=owner, call=call)
        finally:
            await network.transport.stop()
