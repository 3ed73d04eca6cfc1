"""Writes the application API's OpenAPI document, as served by an agent with every API enabled: `python -m sdk.generate.openapi FILE`."""

import asyncio
import base64
import json
import os
import secrets
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import aiohttp

START_S = 120.0


def _config(folder: str) -> dict[str, Any]:
    any_port = "127.0.0.1:0"
    return {
        "agent": {"id": "sdk"},
        "listen": {"egress": any_port, "admin": any_port},
        "api": {"listen": f"unix:{folder}/api.sock"},
        "cluster": {"bind": any_port, "keys": [base64.b64encode(secrets.token_bytes(32)).decode()]},
        "consensus": {"bind": any_port, "memory": True, "bootstrap": ["sdk"]},
        "objects": {},
        "documents": {"data": f"{folder}/documents"},
        "rooms": {"browser": {"listen": any_port, "secrets": [secrets.token_hex(32)]}},
    }


async def _download(socket: str) -> bytes:
    async with (
        aiohttp.ClientSession(connector=aiohttp.UnixConnector(socket), raise_for_status=True) as http,
        http.get("http://localhost/v1/openapi.json") as response,
    ):
        return await response.read()


def fetch() -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        config, log = Path(folder, "agent.json"), Path(folder, "agent.log")
        config.write_text(json.dumps(_config(folder)))
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PILOTFISH_")}
        command = [sys.executable, "-m", "agent", "agent", "--config", str(config)]
        with log.open("w") as output, subprocess.Popen(command, env=environment, stdout=output, stderr=output) as agent:
            try:
                deadline = time.monotonic() + START_S
                while '"ready"' not in log.read_text():
                    if agent.poll() is not None or time.monotonic() > deadline:
                        raise RuntimeError(f"the agent did not start: {log.read_text()}")
                    time.sleep(0.05)
                return asyncio.run(_download(f"{folder}/api.sock"))
            finally:
                agent.kill()


if __name__ == "__main__":
    target = Path(sys.argv[1])
    target.parent.mkdir(parents=True, exist_ok=True)
    target.write_bytes(fetch())
