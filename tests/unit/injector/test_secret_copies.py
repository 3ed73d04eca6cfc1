"""Which namespaces get the sidecars' Secret."""

import asyncio
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from agent.injector.config import InjectorConfig
from agent.injector.constants import INJECT
from agent.injector.secret_copies import SecretCopies
from agent.injector.server import Webhook
from agent.runtime.reflector import Resource


@pytest.mark.parametrize(("by_label", "expected"), [(True, ["named", "labelled"]), (False, ["named"])])
def test_pods_mount_the_secret_exactly_where_it_is_copied(by_label, expected):
    async def scenario():
        api = AsyncMock()
        config = InjectorConfig(secret_namespaces=("named",), secret_by_label=by_label)
        webhook = Webhook(config, ("", ""), Mock(), Mock(), ())
        copies = webhook.copies = SecretCopies(api, config, Mock())
        for name in ("named", "labelled"):
            copies._namespaces.items["", name] = msgspec.convert({"metadata": {"name": name, "labels": {INJECT: "enabled"}}}, Resource)
        await copies._copy()
        assert [call.args[1].split("/")[4] for call in api.ask.call_args_list] == expected
        assert [name for name in ("named", "labelled") if await webhook._has_secret(name)] == expected

    asyncio.run(scenario())
