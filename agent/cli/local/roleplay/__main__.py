"""Runs the app. The SDK finds the agent through $PILOTFISH_API and $PILOTFISH_ADMIN."""

import argparse

from aiohttp import web

from .server import create_app

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--port", type=int, default=8080)
parser.add_argument("--host", default="127.0.0.1")
args = parser.parse_args()
web.run_app(create_app(), host=args.host, port=args.port, shutdown_timeout=0.2)
