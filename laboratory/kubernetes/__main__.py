"""Manages a Kubernetes test cluster on this machine, which runs until it is removed."""

import argparse
import os
import sys
from pathlib import Path

from cilia.runtime.errors import Failure
from laboratory.kubernetes.cluster import NAME
from laboratory.kubernetes.kubeadm import find_cluster


def create_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m laboratory.kubernetes", description=__doc__)
    parser.add_argument("--name", default=NAME, help="name of the cluster")
    verbs = parser.add_subparsers(dest="verb", required=True)
    verbs.add_parser("up", help="start the cluster, without a network plugin")
    verbs.add_parser("down", help="remove the cluster")
    verbs.add_parser("load", help="import an image archive on all nodes").add_argument("archive", type=Path)
    verbs.add_parser("reboot", help="cut a node's power, and boot it").add_argument("node")
    verbs.add_parser("add", help="add a node")
    verbs.add_parser("destroy", help="cut a node's power, and delete its disk").add_argument("node")
    verbs.add_parser("cut-off", help="disconnect a running node from the network").add_argument("node")
    verbs.add_parser("reconnect", help="undo cut-off").add_argument("node")
    run = verbs.add_parser("run", help="run a command where kubectl, helm and cilia find the cluster")
    run.add_argument("command", nargs=argparse.REMAINDER)
    on = verbs.add_parser("on", help="run a command on a node")
    on.add_argument("node")
    on.add_argument("command", nargs=argparse.REMAINDER)
    return parser


def main() -> None:
    parser = create_parser()
    given = parser.parse_args()
    cluster = find_cluster(given.name)
    nodes = {node.name: node for node in cluster.nodes}
    if "node" in given and given.node not in nodes:
        parser.error(f"unknown node {given.node!r}; choose from {', '.join(nodes)}")
    match given.verb:
        case "up" | "down" | "add":
            {"up": cluster.up, "down": cluster.down, "add": cluster.add_node}[given.verb]()
        case "destroy" | "cut-off" | "reconnect":
            actions = {"destroy": cluster.destroy, "cut-off": cluster.cut_off, "reconnect": cluster.reconnect}
            actions[given.verb](nodes[given.node])
        case "load":
            cluster.load(given.archive)
        case "reboot":
            cluster.power_off(nodes[given.node])
            cluster.power_on(nodes[given.node])
        case "run":
            os.execvpe(cluster.enter[0], [*cluster.enter, *given.command], cluster.environment)
        case "on":
            os.execvp("sh", [*nodes[given.node].enter(), *given.command])


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
