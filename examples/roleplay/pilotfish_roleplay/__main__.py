"""Runs the role-play app. The SDK finds the agent through $PILOTFISH_API; the README lists the other variables."""

import argparse
import logging
import os

from aiohttp import web

from .models import MODEL_URL
from .server import create_app


def default_port() -> str:
    """Kubernetes sets ROLEPLAY_PORT to a URL such as tcp://10.96.0.7:80 if the namespace has a Service named `roleplay`."""
    port = os.environ.get("ROLEPLAY_PORT", "8080")
    is_service_link = port.startswith(("tcp://", "udp://", "sctp://"))
    return "8080" if is_service_link else port


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--host", default=os.environ.get("ROLEPLAY_HOST", "127.0.0.1"), help="default: $ROLEPLAY_HOST, then 127.0.0.1")
parser.add_argument("--port", type=int, default=default_port(), help="default: $ROLEPLAY_PORT, then 8080")
parser.add_argument("--model", default=os.environ.get("ROLEPLAY_MODEL", ""), help="default: $ROLEPLAY_MODEL, then a script")
parser.add_argument("--model-url", default=os.environ.get("ROLEPLAY_MODEL_URL", ""), help=f"default: $ROLEPLAY_MODEL_URL, then {MODEL_URL}")
args = parser.parse_args()
settings = {**os.environ, "ROLEPLAY_MODEL": args.model, "ROLEPLAY_MODEL_URL": args.model_url}
logging.basicConfig(level=logging.WARNING)
web.run_app(create_app(settings), host=args.host, port=args.port, shutdown_timeout=0.2)
