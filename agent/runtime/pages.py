"""Serves the bundled web pages, loading files on first use. Shared assets are in `ui/`."""

import hashlib
from functools import cached_property
from pathlib import Path
from typing import Final

from aiohttp import web

SHARED: Final = Path(__file__).parent / "ui"
KINDS: Final = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
FILE_TYPES: Final = ",".join(KINDS.values())
SAFE: Final = {
    # Forbid external resources, inline scripts and styles, and framing, so that markup in a member's name is harmless.
    "Content-Security-Policy": "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; object-src 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-cache",
}


class Pages:
    """Serves a directory's files and the shared assets. `index` handles ``/``, and `file` handles ``/ui/{name}``."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    async def index(self, request: web.Request) -> web.Response:
        return self._answer(request, "index.html")

    async def file(self, request: web.Request) -> web.Response:
        return self._answer(request, request.match_info["name"])

    def _answer(self, request: web.Request, name: str) -> web.Response:
        found = self.files.get(name)
        if found is None:
            return web.json_response({"error": "Not Found"}, status=404)
        kind, body, tag = found
        headers = {**SAFE, "ETag": tag}
        if tag in request.headers.get("If-None-Match", ""):
            return web.Response(status=304, headers=headers)
        return web.Response(body=body, content_type=kind, charset="utf-8", headers=headers)

    @cached_property
    def files(self) -> dict[str, tuple[str, bytes, str]]:
        """The content type, content and ETag by file name. No other file can be requested."""
        found = {}
        for path in (*sorted(SHARED.iterdir()), *sorted(self._folder.iterdir())):
            if path.suffix in KINDS:
                body = path.read_bytes()
                found[path.name] = (KINDS[path.suffix], body, f'"{hashlib.sha256(body).hexdigest()[:16]}"')
        return found
