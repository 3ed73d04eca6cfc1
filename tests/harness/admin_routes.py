"""Requests as the admin server's real router matches them, without a socket or a running agent."""

import asyncio
from functools import cache
from types import SimpleNamespace

from aiohttp.test_utils import make_mocked_request

from agent.admin.server import AdminServer
from agent.app.registry import FEATURES


@cache
def application():
    agent = SimpleNamespace(specs=FEATURES, admin_middlewares=[], get=lambda key: None)
    return AdminServer(agent, None, None)._application()


def routed_request(line, **options):
    """`line` is a method and a path."""
    request = make_mocked_request(*line.split(), app=application(), **options)
    request._match_info = asyncio.run(application().router.resolve(request))
    request.match_info.add_app(application())
    return request
