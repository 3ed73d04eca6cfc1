"""Starts real servers on a listening socket that they inherit."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent
COMMANDS = {
    "gunicorn": [sys.executable, "-m", "gunicorn", "--bind=fd://{fd}", "--threads=64", "--no-control-socket", "app:wsgi"],
    "uvicorn": [sys.executable, "-m", "uvicorn", "--fd={fd}", "--lifespan=off", "--log-level=critical", "app:asgi"],
    "node": ["node", "server.mjs", "{fd}"],
    "node-http2": ["node", "http2.mjs", "serve", "{fd}"],
}
HTTP_SERVERS = ("gunicorn", "uvicorn", "node")


def require(program):
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not installed")


@contextlib.contextmanager
def serve(name):
    """Yield the server's host:port. Connections wait in the backlog until it has started."""
    require(COMMANDS[name][0])
    with socket.create_server(("127.0.0.1", 0), backlog=1024) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        command = [part.format(fd=listener.fileno()) for part in COMMANDS[name]]
        process = subprocess.Popen(command, cwd=HERE, pass_fds=[listener.fileno()], start_new_session=True)
    try:
        yield address
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()
