"""``cilia migrate cleanup``: removes what a stopped Cilium left on this host or on all nodes."""

import argparse
import subprocess
import sys
from typing import Final

import msgspec

import cilia
from cilia.cli.commands.admin.cleanup import NotConfirmed
from cilia.cli.commands.arguments import Parsers, add_output, add_repeatable, add_seconds, command
from cilia.cli.commands.full_package import require_agent
from cilia.cli.commands.grammar import DRY_RUNS
from cilia.cli.commands.kubernetes.choice import cluster_named
from cilia.cli.commands.kubernetes.programs import programs_for
from cilia.cli.commands.migrate.nodes import CLEANUP_PROGRAM, CleanupPods, clean_nodes
from cilia.cli.commands.network.node_check import parse_network
from cilia.cli.commands.output import inform
from cilia.cli.localcluster.discovery import require_root
from cilia.contracts.migration import CleanupItem, CleanupRequest, Outcome
from cilia.runtime.errors import BadInput, Failure

_EXAMPLES: Final = """\
  cilia migrate cleanup --all-nodes --dry-run
  cilia migrate cleanup --pod-network 10.244.0.0/16
"""


def add_subcommand(subcommands: Parsers) -> None:
    """Add the subcommand."""
    parser = command(
        subcommands, "cleanup", clean, "remove the BPF programs, devices and rules that Cilium left behind", _EXAMPLES
    )
    where = parser.add_mutually_exclusive_group()
    where.add_argument("--all-nodes", action="store_true", help="clean all Kubernetes nodes instead of this host")
    where.add_argument("--node", action="append", default=[], help="clean this Kubernetes node; repeatable")
    parser.add_argument(
        "--image",
        default=f"cilia:{cilia.__version__}",
        help="Cilia image that runs the cleanup on the nodes (default %(default)s)",
    )
    parser.add_argument("--pull-secret", metavar="NAME", help="Secret in kube-system for pulling the image")
    add_repeatable(
        parser,
        "--pod-network",
        type=parse_network,
        metavar="CIDR",
        help="remove Cilium's direct routes to this pod CIDR; repeatable (default on Kubernetes: "
        "the CIDRs of the CiliumNodes)",
    )
    for flag, default, summary in (
        ("--bpffs", "/sys/fs/bpf", "BPF file system"),
        ("--cgroup", "/sys/fs/cgroup", "root of cgroup v2"),
        ("--cni-directory", "/etc/cni/net.d", "directory of CNI configurations"),
    ):
        parser.add_argument(flag, default=default, metavar="PATH", help=f"the node's {summary} (default %(default)s)")
    parser.add_argument("--dry-run", choices=DRY_RUNS, default="none", help="only list what would be removed")
    parser.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    add_seconds(parser, "--timeout", 300.0, "time to wait for the nodes (default %(default)s)")
    add_output(parser, list[CleanupItem])


def clean(arguments: argparse.Namespace) -> int:
    """Print each item with its outcome; return 1 if a removal failed."""
    is_local = not (arguments.all_nodes or arguments.node)
    if is_local:
        if named := cluster_named(arguments):
            raise BadInput(
                f"cluster {named!r}", "pass --all-nodes or --node; to clean this host instead, do not select a cluster"
            )
        require_agent("migrate cleanup")
        require_root("migrate cleanup")
    request = CleanupRequest(
        bpffs=arguments.bpffs,
        cgroup=arguments.cgroup,
        cni_directory=arguments.cni_directory,
        pod_networks=tuple(arguments.pod_network),
        is_dry_run=arguments.dry_run != "none",
    )
    if not (request.is_dry_run or arguments.yes):
        where = "this host" if is_local else ", ".join(arguments.node) or "all nodes"
        inform(f"Cilium's pods on {where} will lose their network. Type 'yes' to continue.")
        if not sys.stdin.isatty() or sys.stdin.readline().strip() != "yes":
            raise NotConfirmed
    items = _clean_host(request) if is_local else clean_nodes(_pods_of(arguments), arguments.node, request)
    first = int(is_local)
    rows = ((at.node, at.outcome, at.kind, ": ".join(filter(None, (at.name, at.reason))))[first:] for at in items)
    columns = ("node", "outcome", "kind", "detail")[first:]
    arguments.output.listing(items, columns, rows, empty="Cilium has left nothing to remove")
    return int(any(each.outcome is Outcome.FAILED for each in items))


def _pods_of(arguments: argparse.Namespace) -> CleanupPods:
    secrets = [arguments.pull_secret] if arguments.pull_secret else []
    return CleanupPods(programs_for(cluster_named(arguments)), arguments.image, secrets, arguments.timeout)


def _clean_host(request: CleanupRequest) -> list[CleanupItem]:
    program = [sys.executable, "-P", "-m", CLEANUP_PROGRAM, msgspec.json.encode(request).decode()]
    done = subprocess.run(program, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Failure(done.stderr.strip() or f"the cleanup ended with code {done.returncode}")
    return msgspec.json.decode(done.stdout, type=list[CleanupItem])
