"""``cilia install``: installs Cilia's Helm chart in a Kubernetes cluster."""

import argparse
import json

from cilia.cli.commands.arguments import Parsers, leaf_command
from cilia.cli.commands.kubernetes.choice import cluster_named
from cilia.cli.commands.kubernetes.members import read_control_plane
from cilia.cli.commands.kubernetes.objects import Items, Node, require_ipv4
from cilia.cli.commands.kubernetes.ownership import own_values
from cilia.cli.commands.kubernetes.placement import automatic_values, pinned_values
from cilia.cli.commands.kubernetes.programs import programs_for
from cilia.cli.commands.kubernetes.release import (
    add_options,
    find_service_networks,
    preview_release,
    roll_out,
    value_options,
)
from cilia.cli.commands.output import inform
from cilia.runtime.errors import BadInput, Failure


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
            "pin Cilia's control plane and its private keys to these nodes (default: auto, "
            "which lets Kubernetes place it, so that any node can be replaced)"
        ),
    )
    add_options(parser)


def install(arguments: argparse.Namespace) -> None:
    """Install the chart in a namespace of its own."""
    programs = programs_for(cluster_named(arguments))
    if own_values(programs) is not None:
        raise AlreadyInstalled(programs.namespace)
    named = ",".join(filter(None, arguments.control_plane.split(",")))
    chosen = read_control_plane(programs, named) if named else []
    if not chosen and (options := value_options(arguments)):
        chosen = preview_release(programs, {}, *options)[0].get("controlPlane") or []
        if chosen and named:
            raise BadInput(f"--control-plane {named}", "the given Helm values set controlPlane; remove it")
    if not chosen:
        require_ipv4(programs.get(Items[Node], "nodes").items)
    elif len(chosen) == 1:
        inform(
            f"the control plane is not redundant: each component gets one replica, on {chosen[0]['name']}; "
            "use --control-plane to add nodes"
        )
    if arguments.dry_run == "none":
        metadata = {"name": programs.namespace, "labels": {"pod-security.kubernetes.io/enforce": "privileged"}}
        namespace = json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
        programs.kubectl("apply", "--server-side", "--field-manager=cilia", "--filename=-", text=namespace)
    values = {"serviceNetworks": find_service_networks(programs)}
    roll_out(
        programs, pinned_values(programs, values, chosen) if chosen else automatic_values(programs, values), arguments
    )
