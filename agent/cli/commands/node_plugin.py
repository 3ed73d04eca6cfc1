"""`pilotfish node-plugin`: redirect the connections of this node's injected pods."""

import argparse
import signal
import sys
from pathlib import Path

from agent.runtime.log import Logger


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--netns-dir", type=Path, default="/var/run/netns", help="folder with the pods' network namespaces")
    parser.add_argument(
        "--conf-dir", type=Path, help="the node's CNI configuration, to which the plugin is added (default: leave it alone)"
    )
    parser.add_argument("--bin-dir", type=Path, default="/opt/cni/bin", help="folder with the node's CNI plugins")
    parser.add_argument("--chain-only", action="store_true", help="only keep the plugin in --conf-dir; another process adds the rules")
    parser.add_argument("--program", type=Path, default=f"{sys.prefix}/libexec/pilotfish-cni", help="the CNI plugin to install")
    parser.add_argument("--socket", type=Path, default="/run/pilotfish-node/plugin.sock", help="socket to which the CNI plugin connects")


def run(args: argparse.Namespace) -> int:
    from agent.fleet.injector.node.chainer import Chainer
    from agent.fleet.injector.node.daemon import NodeDaemon, NodePaths

    log = Logger()
    daemon: NodeDaemon | Chainer
    if not args.chain_only:
        daemon = NodeDaemon(NodePaths(args.socket, args.netns_dir, args.program, args.bin_dir, args.conf_dir), log)
    elif args.conf_dir is not None:
        daemon = Chainer(args.program, args.bin_dir, args.conf_dir, args.netns_dir, log)
    else:
        log.error("cannot run", error="--chain-only needs --conf-dir")
        return 2
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: daemon.stop())
    try:
        daemon.run()
    except OSError as error:
        log.error("cannot run", error=str(error))
        return 1
    return 0
