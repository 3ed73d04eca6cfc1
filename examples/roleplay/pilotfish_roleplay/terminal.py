"""Joins the running app as a new guest, optionally says something, and prints the end of the common room's conversation."""

import argparse
import asyncio
import json
import os
import sys
import time
from typing import Any
from urllib.parse import quote

import aiohttp

START_S = 10.0
"""How long to wait for an app that is still starting."""


class AppError(Exception):
    """The message is for the player."""


async def wait_for_app(http: aiohttp.ClientSession, url: str) -> None:
    deadline = time.monotonic() + START_S
    while True:
        try:
            async with http.get(url):
                return
        except aiohttp.ClientConnectorError:
            if time.monotonic() >= deadline:
                raise
        await asyncio.sleep(0.1)


async def visit(url: str, name: str, message: str | None) -> None:
    async with aiohttp.ClientSession() as http:

        async def call(method: str, path: str, **body: str) -> Any:
            """Returns the response's last line of JSON, which for a streamed reply is its outcome."""
            async with http.request(method, f"{url.rstrip('/')}/api/{path}", json=body or None) as response:
                text = await response.text()
            if not response.ok:
                raise AppError(text)
            return json.loads(text.splitlines()[-1])

        await wait_for_app(http, url)
        account = await call("POST", "account", name=name)
        http.headers["Authorization"] = f"Bearer {account['token']}"
        if message is not None:
            sent = await call("POST", "common/messages", content=message)
            if error := (await call("POST", f"common/messages/{quote(sent['id'], safe='')}/replies")).get("error"):
                raise AppError(error)
        for one in (await call("GET", "common/messages"))["messages"]:
            line = f"{one['author']}: {one['content']}"
            print("".join(character if character.isprintable() else " " for character in line))  # no escape sequences from other players


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", help="the guest's name")
    parser.add_argument("message", nargs="?", help="what to say to the innkeeper")
    parser.add_argument(
        "--url", default=os.environ.get("ROLEPLAY_URL", "http://127.0.0.1:8080"), help="default: $ROLEPLAY_URL, then http://127.0.0.1:8080"
    )
    args = parser.parse_args()
    try:
        asyncio.run(visit(args.url, args.name, args.message))
    except (AppError, aiohttp.ClientError, TimeoutError) as error:
        sys.exit(f"{args.url}: {error}")


if __name__ == "__main__":
    main()
