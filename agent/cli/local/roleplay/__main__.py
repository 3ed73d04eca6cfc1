"""Runs the app. The SDK finds the agent through $PILOTFISH_API and $PILOTFISH_ADMIN."""

import argparse

from aiohttp import web

from .server import create_app

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--port", type=int, default=8080)
web.run_app(create_app(), host="127.0.0.1", port=parser.parse_args().port, shutdown_timeout=0.2)
