"""The stateful chat test, while some owners run the previous release."""

import asyncio
import os
from random import Random

import pytest

from loadtest.users.builds import release_build
from tests.harness.documents.networks import BesideRelease
from tests.harness.postgres.server import PostgresServer
from tests.roleplay.integration.chat_lifecycle.deployment import ChatRegions, Deployment
from tests.roleplay.integration.chat_lifecycle.scenario import Scenario

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("agents", [("eu", "eu-2", "eu-client"), ("eu", "us")], ids=["one_region", "two_regions"])
def test_chats_agree_with_the_model_beside_a_released_owner(agents, tmp_path, model, sections):
    random = Random(int(os.environ.get("CHAT_SEED", 4)))
    network = BesideRelease(release_build(compiled=False), released=[agents[1]])

    async def drive(regions):
        async with Deployment(regions, model, random) as deployment:
            await Scenario(deployment, random).run(int(os.environ.get("CHAT_ROUNDS", 1)))

    with PostgresServer() as server, ChatRegions(tmp_path, *agents, network=network, server=server, sections=sections) as regions:
        asyncio.run(drive(regions))
