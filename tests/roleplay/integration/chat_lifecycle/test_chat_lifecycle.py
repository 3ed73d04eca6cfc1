"""Follows chats through their whole life, beside a model. `CHAT_SEED` and `CHAT_ROUNDS` select other runs."""

import asyncio
import os
from random import Random

import pytest

from pilotfish.transport import Transport
from tests.harness.documents.networks import PlainNetwork, StrictMtls
from tests.harness.postgres.server import PostgresServer
from tests.roleplay.integration.chat_lifecycle.deployment import ChatRegions, Deployment, MeshedChatRegions
from tests.roleplay.integration.chat_lifecycle.scenario import Scenario


@pytest.fixture(params=["plain", pytest.param("strict_mtls", marks=pytest.mark.slow)])
def run(request, tmp_path, monkeypatch, model, sections):
    send = Transport.once

    async def drive(regions, random, rounds):
        async def send_and_check(transport, call, *arguments, **options):
            response = await send(transport, call, *arguments, **options)
            deployment.on_response(call, response)
            return response

        monkeypatch.setattr(Transport, "once", send_and_check)
        async with Deployment(regions, model, random) as deployment:
            await Scenario(deployment, random).run(rounds)

    def run(*agents, seed, rounds, server=None):
        random = Random(int(os.environ.get("CHAT_SEED", seed)))
        is_plain = request.param == "plain"
        network = PlainNetwork() if is_plain else StrictMtls(tmp_path)
        kind = ChatRegions if is_plain else MeshedChatRegions
        with network, kind(tmp_path, *agents, network=network, server=server, sections=sections) as regions:
            asyncio.run(drive(regions, random, int(os.environ.get("CHAT_ROUNDS", rounds))))

    return run


def test_one_agent_on_sqlite(run):
    run("eu", seed=1, rounds=1)


@pytest.mark.slow
def test_two_owners_and_a_client_on_postgres(run):
    with PostgresServer() as server:
        run("eu", "eu-2", "eu-client", seed=2, rounds=2, server=server)


@pytest.mark.slow
def test_two_regions(run):
    with PostgresServer() as server:
        run("eu", "us", seed=3, rounds=2, server=server)
