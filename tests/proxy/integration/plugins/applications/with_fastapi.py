"""A FastAPI application with default settings, on the listening socket whose descriptor is the argument."""

import socket
import sys

import uvicorn
from fastapi import FastAPI, Request, Response


def page(request: Request):
    return Response(request.headers.get("X-User", ""))


if __name__ == "__main__":
    app = FastAPI()
    for path in ("/healthz", "/profile", "/admin/users", "/export", "/teams/{team}/billing"):
        app.add_api_route(path, page, methods=["GET", "HEAD", "DELETE"])
    uvicorn.Server(uvicorn.Config(app, log_level="error")).run([socket.socket(fileno=int(sys.argv[1]))])
