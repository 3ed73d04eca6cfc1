"""Which namespaces get the sidecars' Secret."""

import asyncio
from unittest.mock import AsyncMock, Mock

import msgspec

from agent.fleet.injector.cluster_state import ClusterState
from agent.fleet.injector.config import InjectorApi, InjectorConfig
from agent.fleet.injector.constants import INJECT
from agent.fleet.injector.policy import has_fleet_keys
from agent.fleet.injector.secret_copies import SecretCopies
from agent.fleet.kubernetes.reflector import Resource


def test_only_named_namespaces_get_the_secret():
    names = ("named", "labelled", "added")

    async def scenario():
        api = AsyncMock()
        config = InjectorConfig(secret_namespaces=("named",))
        cluster = ClusterState(api, InjectorApi(), Mock())
        copies = SecretCopies(api, config, cluster, Mock())
        for name in names:
            cluster.namespaces.items["", name] = msgspec.convert({"metadata": {"name": name, "labels": {INJECT: "enabled"}}}, Resource)
        await copies._copy()
        assert [name for name in names if has_fleet_keys(config, name)] == ["named"]
        copies.set_namespaces(("named", "added"))
        await copies._copy()
        assert [call.args[1].split("/")[4] for call in api.ask.call_args_list] == ["named", "added"]

    asyncio.run(scenario())
