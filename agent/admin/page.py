"""Serves the mesh dashboard."""

from pathlib import Path
from typing import Final

from aiohttp import web

from agent.admin.api import AdminApi
from agent.runtime.pages import FILE_TYPES, Pages
from agent.runtime.routes import Route

PAGES: Final = Pages(Path(__file__).parent / "ui")


class PageApi(AdminApi):
    allows_head = True

    @Route("GET", "/", "anyone", "The page that shows the mesh", "text/html")
    async def index(self, request: web.Request) -> web.Response:
        return await PAGES.index(request)

    @Route("GET", "/ui/{name}", "anyone", "Its files", FILE_TYPES, errors=(404,), parameters={"name": "a file of the page"})
    async def file(self, request: web.Request) -> web.Response:
        return await PAGES.file(request)
