"""A static site. The arguments are the listening socket's descriptor and the folder of files."""

import socket
import sys

from aiohttp import web

if __name__ == "__main__":
    application = web.Application()
    application.router.add_static("/", sys.argv[2])
    web.run_app(application, sock=socket.socket(fileno=int(sys.argv[1])), print=None)
