"""``cilia install``: installs Cilia's Helm chart in a Kubernetes cluster."""

import argparse
import json
from typing import Any, Final

from cilia.cli.commands.arguments import Parsers, leaf_command
from cilia.cli.commands.kubernetes.choice import cluster_named
from cilia.cli.commands.kubernetes.objects import EndpointSlice, Items, Node, ServiceCidr, ports_on_nodes
from cilia.cli.commands.kubernetes.placement import choose_nodes, require_ipv4, restrict_affinity
from cilia.cli.commands.kubernetes.programs import ProgramFailed, Programs, programs_for
from cilia.cli.commands.kubernetes.release import add_options, own_values, roll_out
from cilia.cli.commands.output import inform
from cilia.runtime.errors import Failure

EXEMPT_API_PORT: Final = 6443
"""The chart always exempts this port from node-to-node encryption."""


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
        help="the nodes that may run Cilia's control plane and hold its private keys (default: auto, for all nodes)",
    )
    add_options(parser)


def install(arguments: argparse.Namespace) -> None:
    """Install the chart in a namespace of its own."""
    programs = programs_for(cluster_named(arguments))
    if own_values(programs) is not None:
        raise AlreadyInstalled(programs.namespace)
    named = ",".join(filter(None, arguments.control_plane.split(",")))
    nodes = programs.get(Items[Node], "nodes").items
    chosen = choose_nodes(nodes, named) if named else []
    if not chosen:
        require_ipv4(nodes)
    elif len(chosen) == 1:
        inform(
            f"the control plane is not redundant: each component gets one replica, on {chosen[0].metadata.name}; "
            "use --control-plane to add nodes"
        )
    if arguments.dry_run == "none":
        metadata = {"name": programs.namespace, "labels": {"pod-security.kubernetes.io/enforce": "privileged"}}
        namespace = json.dumps({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
        programs.kubectl("apply", "--server-side", "--field-manager=cilia", "--filename=-", text=namespace)
    values: dict[str, Any] = {"serviceNetworks": _find_service_networks(programs)}
    if chosen:
        values["affinity"] = restrict_affinity({}, chosen)
    # A node without a key must reach an API server on another node, whose port the chart lacks.
    if ports := ports_on_nodes(_find_api_servers(programs), nodes) - {EXEMPT_API_PORT}:
        values["encryption"] = {"exemptPorts": sorted(ports)}
    roll_out(programs, values, arguments)


def _find_api_servers(programs: Programs) -> tuple[EndpointSlice, ...]:
    selector = "--selector=kubernetes.io/service-name=kubernetes"
    return programs.get(Items[EndpointSlice], "endpointslices", "--namespace=default", selector).items


def _find_service_networks(programs: Programs) -> list[str]:
    """Return the ClusterIP networks, or an empty list if Kubernetes has no ServiceCIDR resource."""
    try:
        return sorted(
            {cidr for each in programs.get(Items[ServiceCidr], "servicecidrs").items for cidr in each.spec.cidrs}
        )
    except ProgramFailed as error:
        if "doesn't have a resource type" in error.words:
            return []
        raise
