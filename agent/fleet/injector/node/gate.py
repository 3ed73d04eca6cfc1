"""Holds a pod back until the node plugin has redirected its connections. Runs in an init container without privileges."""

import socket
from contextlib import suppress
from typing import Final

MARKER_ADDRESS: Final = "127.150.0.1"
"""The node plugin's rules redirect this address to 127.0.0.1, which lets a pod observe them without sending anything out."""
GATE_SOCKET: Final = "\0pilotfish-redirect"
"""An abstract Unix socket, and therefore private to the pod's network namespace."""
POLL_S: Final = 1.0
REQUEST_TIMEOUT_S: Final = 15.0


def is_redirected() -> bool:
    """Whether the node plugin's rules are in effect. They are added in one transaction, so the marker stands for all of them."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as client:
        client.settimeout(POLL_S)
        return client.connect_ex((MARKER_ADDRESS, listener.getsockname()[1])) == 0


def wait_for_rules(rules: str) -> None:
    """Offer the wanted rules to the node plugin, which looks for waiting pods, until they are in effect."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(GATE_SOCKET)
        listener.listen()
        listener.settimeout(POLL_S)
        while not is_redirected():
            with suppress(OSError), listener.accept()[0] as plugin:
                plugin.settimeout(REQUEST_TIMEOUT_S)
                plugin.send(rules.encode())
                if problem := plugin.recv(4096):
                    print(f"the node plugin cannot add the rules: {problem.decode(errors='replace')}", flush=True)
