"""``cilia install``: installs Cilia's Helm chart in a Kubernetes cluster.

It looks up the addresses of the API servers and control-plane nodes for the chart, because Cilia
must reach them before the pod network works.
"""

import argparse
import json

from cilia.commands.arguments import Parsers, leaf_command
from cilia.commands.kubernetes.choice import cluster_named
from cilia.commands.kubernetes.objects import Items, Node, choose_control_plane
from cilia.commands.kubernetes.programs import programs_for
from cilia.commands.kubernetes.release import (
    add_options,
    find_api_servers,
    find_service_networks,
    installed_values,
    roll_out,
)
from cilia.commands.output import inform
from cilia.errors import Failure


class AlreadyInstalled(Failure):
    """The cluster already has Cilia's Helm release."""

    def __init__(self, namespace: str) -> None:
        super().__init__(f"Cilia is already installed in namespace {namespace}; use 'cilia upgrade' to change it")


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    examples = (
        "  cilia install --wait\n  cilia install --control-plane node1,node2 --set ipam.mode=kubernetes\n"
        "  cilia install --set encryption.enabled=true\n"
    )
    parser = leaf_command(commands, "install", install, examples)
    parser.add_argument(
        "--control-plane",
        default="",
        metavar="NODE,...",
        help=(
            "nodes that run Cilia's control plane and store its private keys (default: "
            "up to three Kubernetes control-plane nodes)"
        ),
    )
    add_options(parser)


def install(arguments: argparse.Namespace) -> None:
    """Install the chart in a namespace of its own."""
    programs = programs_for(cluster_named(arguments))
    if installed_values(programs) is not None:
        raise AlreadyInstalled(programs.namespace)
    named = [name for name in arguments.control_plane.split(",") if name]
    chosen = choose_control_plane(programs.get(Items[Node], "nodes").items, named)
    if len(chosen) == 1:
        inform(
            f"the control plane is not redundant: each component gets one replica, on {chosen[0]['name']}; "
            "use --control-plane to add nodes"
        )
    if arguments.dry_run == "none":
        metadata = {"name": programs.namespace, "labels": {"pod-security.kubernetes.io/enforce": "privileged"}}
        namespace = json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
        programs.kubectl("apply", "--server-side", "--field-manager=cilia", "--filename=-", text=namespace)
    found = {"apiServers": find_api_servers(programs), "serviceNetworks": find_service_networks(programs)}
    roll_out(programs, {"controlPlane": chosen, **found}, arguments)
