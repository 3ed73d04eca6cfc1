"""Serves the mesh dashboard."""

from pathlib import Path
from typing import Final

from aiohttp import web

from agent.runtime.pages import Pages

PAGES: Final = Pages(Path(__file__).parent / "ui")


def register(router: web.UrlDispatcher) -> None:
    router.add_get("/", PAGES.index)
    router.add_get("/ui/{name}", PAGES.file)
