"""A pair of HAProxies with mTLS between them."""

import shutil
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from loadtest.proxy.chain import PAIR, Settings, launch
from loadtest.proxy.proxies import Proxy, ProxyEnvironment

LINKS: Final = ("http/1.1", "h2")
"""The protocols between the two. Which is cheaper depends on the workload, and gRPC needs HTTP/2."""
_PASS_IDENTITY: Final = "http-request set-header X-Forwarded-Client-Cert %[ssl_c_s_dn]"
"""HAProxy 2 cannot read a certificate's URI, so it passes on the subject, and checks only the issuer."""


def start_pair(
    stack: ExitStack, link: str, place: ProxyEnvironment, files: dict[str, str], settings: Settings, *, grpc: bool
) -> list[Proxy]:
    """Like `chain.start`."""
    binary = shutil.which("haproxy") or sys.exit("needs HAProxy (Debian and Ubuntu: apt-get install haproxy)")
    name = f"haproxy-{link.partition('/')[0]}"
    bundle = place.directory / f"{name}.pem"
    bundle.write_text(Path(files["certificate"]).read_text() + Path(files["key"]).read_text())
    tls = f"ssl crt {bundle} ca-file {files['authorities']} verify required alpn {link}"
    options = {
        "server": {"bind_options": tls, "server_options": "proto h2" if grpc else ""},
        "client": {"bind_options": "", "server_options": tls},
    }
    chain, upstream_port = [], place.upstream_port
    for role in PAIR:
        rules = [_PASS_IDENTITY] if role == "server" else []
        rules += settings.haproxy_rules(role)
        environment = ProxyEnvironment(place.directory, upstream_port)
        path, port, admin_port, log = environment.configure(
            "haproxy-sidecar.cfg", f"{name}-{role}", rules="\n  ".join(rules), **options[role]
        )
        chain.append(launch(stack, Proxy(name, "", [binary, "-db", "-f", str(path)], port, log, admin_port, "/ready")))
        upstream_port = port
    return chain
