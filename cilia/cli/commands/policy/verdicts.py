"""``cilia policy verdicts``: evaluates all possible flows of a cluster that a file describes."""

import argparse

from msgspec import Struct

from cilia.cli.commands.arguments import Parsers, add_output, add_repeatable, command
from cilia.cli.commands.output import hint_if_slow
from cilia.cli.commands.policy.files import read_file, read_manifests
from cilia.model.policy.language.manifests import PolicyManifests
from cilia.model.policy.simulate.cluster import DescribedCluster, build_cluster
from cilia.model.policy.simulate.description import read_description
from cilia.model.policy.simulate.verdicts import SideOutcome, VerdictRow, evaluate_all
from cilia.runtime.errors import BadInput


class Verdicts(Struct, frozen=True):
    """Result of ``cilia policy verdicts``."""

    verdicts: list[VerdictRow]


def add_subcommands(subcommands: Parsers) -> None:
    """Add the subcommand."""
    judge = command(
        subcommands,
        "verdicts",
        print_verdicts,
        "print the verdict of every flow in a cluster that a file describes, as JSON; needs no cluster",
        "  cilia policy verdicts -f cluster.json\n"
        "  cilia policy verdicts -f cluster.yaml --policies policies/ --port 80/TCP --port dns/UDP\n",
    )
    add_description(judge)
    add_output(judge, Verdicts, default="json")
    add_repeatable(
        judge, "--port", dest="ports", help="evaluate this port instead of the ports listed in the -f file; repeatable"
    )


def add_description(parser: argparse.ArgumentParser, *, required: bool = True) -> None:
    """Add the arguments from which :func:`read_cluster` builds a cluster."""
    parser.add_argument(
        "-f",
        "--file",
        required=required,
        help="file that describes a cluster's pods and policies (docs/guides/policy.md), or - for standard input",
    )
    add_policies(parser)


def add_policies(parser: argparse.ArgumentParser) -> None:
    """Add ``--policies``, for policy files in addition to the cluster description."""
    add_repeatable(parser, "--policies", metavar="FILE", help="additional policy file or directory; repeatable")


def read_cluster(arguments: argparse.Namespace) -> DescribedCluster:
    """Build the cluster that the arguments describe."""
    description = read_description(read_file(arguments.file), arguments.file)
    beside = read_manifests(arguments.policies, PolicyManifests(allow_unenforced=description.allow_unenforced))
    text = "\n---\n".join(each.document for each in beside.values())
    return build_cluster(description, source=", ".join([arguments.file, *arguments.policies]), more_policies=text)


def print_verdicts(arguments: argparse.Namespace) -> None:
    """Print all verdicts."""
    cluster = read_cluster(arguments)
    probes = tuple(arguments.ports) or cluster.description.probes
    if not probes:
        raise BadInput(arguments.file, "no ports to evaluate: list ports in the file, or pass --port 80/TCP")
    with hint_if_slow("evaluating all flows"):
        found = [*evaluate_all(cluster, probes)]
    rows = ((each.source, each.destination, f"{each.port}/{each.protocol}", _describe_verdict(each)) for each in found)
    arguments.output.listing(Verdicts(found), ("source", "destination", "port", "verdict"), rows, empty="no flows")


def _describe_verdict(row: VerdictRow) -> str:
    if row.allowed and any(side and side.verdict is SideOutcome.PROXIED for side in (row.egress, row.ingress)):
        return "PROXIED"
    return {True: "ALLOWED", False: "DENIED", None: "no such port"}[row.allowed]
