"""Runs the role-play app. The SDK finds the agent through $PILOTFISH_API; the README lists the other variables."""

import argparse
import logging
import os

from aiohttp import web

from .server import create_app

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--host", default=os.environ.get("ROLEPLAY_HOST", "127.0.0.1"), help="default: $ROLEPLAY_HOST, then 127.0.0.1")
parser.add_argument("--port", type=int, default=os.environ.get("ROLEPLAY_PORT", "8080"), help="default: $ROLEPLAY_PORT, then 8080")
args = parser.parse_args()
logging.basicConfig(level=logging.WARNING)
web.run_app(create_app(os.environ), host=args.host, port=args.port, shutdown_timeout=0.2)
