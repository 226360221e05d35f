"""``cilia sysdump``: collects a cluster's state and logs in one archive, for troubleshooting."""

import argparse
import asyncio
import sys
import time
from pathlib import Path
from typing import Final

from msgspec import Struct

from cilia.cli.commands.arguments import Parsers, add_output, add_repeatable, add_seconds, leaf_command
from cilia.cli.commands.kubernetes.choice import KUBERNETES, cluster_named, is_kubernetes
from cilia.cli.commands.kubernetes.pods import ALL_COMPONENTS, COMPONENT_LABEL
from cilia.cli.commands.kubernetes.programs import Programs, programs_for
from cilia.cli.commands.output import hint_if_slow, inform
from cilia.cli.commands.session import open_session
from cilia.cli.commands.sysdump.collection import Collection
from cilia.cli.commands.sysdump.sources import collect_cluster, collect_machine, collect_node
from cilia.cli.localcluster.discovery import find_cluster
from cilia.client.session import Session
from cilia.contracts.ids import NodeName
from cilia.contracts.servers import SERVERS_CONFIG_MAP
from cilia.runtime.errors import Failure, Refused, Unavailable

STDOUT: Final = Path("-")
_LOG_OPTIONS: Final = ("--all-containers", "--prefix", "--timestamps", "--ignore-errors", "--tail=2000")
COMMANDS: Final = {
    "workloads.txt": ("get", "deployments,daemonsets,pods,leases", ALL_COMPONENTS, "--output=wide"),
    "events.txt": ("get", "events", "--output=wide"),
    "servers.yaml": ("get", f"configmap/{SERVERS_CONFIG_MAP}", "--ignore-not-found", "--output=yaml"),
    "servers.log": ("logs", f"{ALL_COMPONENTS},{COMPONENT_LABEL}=server", *_LOG_OPTIONS),
}
"""File name -> kubectl's arguments. None reads a Secret or a pod's environment."""


class Archive(Struct, frozen=True):
    """Result of ``cilia sysdump``: the file, and why parts are missing."""

    file: str
    missing: dict[str, str]


class ArchiveWriteFailed(Failure):
    """The archive cannot be written."""

    def __init__(self, path: Path, error: OSError) -> None:
        super().__init__(
            f"{path}: {error.strerror}; use --file to choose another path, or --file - for standard output"
        )


class OutputIsTerminal(Failure):
    """The archive would be written to a terminal."""

    def __init__(self) -> None:
        super().__init__(
            "--file -: standard output is a terminal; redirect it to a file (with 'docker compose exec', also pass -T)"
        )


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = leaf_command(
        commands,
        "sysdump",
        dump,
        "  cilia sysdump\n  cilia sysdump --node node3 --file /tmp/node3.tar.gz\n"
        "  docker compose exec -T cilia cilia sysdump --file - >cilia.tar.gz\n",
    )
    parser.add_argument(
        "--file",
        type=Path,
        help="name of the archive, - for standard output (default: cilia-sysdump-CLUSTER-TIME.tar.gz)",
    )
    add_repeatable(parser, "--node", dest="nodes", metavar="NAME", help="collect only from this node; repeatable")
    add_seconds(parser, "--timeout", 10.0, "timeout for each item collected (default %(default)s)")
    add_output(parser, Archive)


def dump(arguments: argparse.Namespace) -> None:
    """Write the archive."""
    if arguments.file == STDOUT and sys.stdout.isatty():
        raise OutputIsTerminal
    collection = Collection(arguments.timeout)
    with hint_if_slow("collecting diagnostics"):
        cluster = asyncio.run(_collect_files(arguments, collection))
    name = f"cilia-sysdump-{cluster}-{time.strftime('%Y%m%dT%H%M%S')}"
    path = arguments.file or Path(f"{name}.tar.gz")
    try:
        if path == STDOUT:
            collection.write_to(sys.stdout.buffer, name)
        else:
            collection.write(path)
    except OSError as error:
        raise ArchiveWriteFailed(path, error) from error
    if arguments.output.is_data and path != STDOUT:
        arguments.output.data(Archive(str(path), collection.failures))
        return
    for part, reason in sorted(collection.failures.items()):
        inform(f"missing: {part}: {reason}")
    if path != STDOUT:
        print(path)


async def _collect_files(arguments: argparse.Namespace, collection: Collection) -> str:
    """Collect the files, and return the cluster's name. Some files need no NATS."""
    if is_kubernetes(arguments):
        cluster = KUBERNETES
        await collect_kubernetes(programs_for(cluster_named(arguments)), collection)
    else:
        cluster = (cluster_named(arguments) or "local") if arguments.nats else find_cluster(arguments.cluster).name
    machine = asyncio.create_task(collect_machine(cluster, collection))
    try:
        async with open_session(arguments) as session:
            nodes = [NodeName(name) for name in arguments.nodes] or await _all_nodes(session)
            of_nodes = (collect_node(session, collection, node) for node in nodes)
            await asyncio.gather(collect_cluster(session, collection), *of_nodes)
    except Unavailable as error:
        collection.failures["cluster"] = str(error)
    await machine
    return cluster


async def _all_nodes(session: Session) -> list[NodeName]:
    """Return the names of all nodes. If that fails, print a note and return an empty list."""
    try:
        return list(await session.agents())
    except (Refused, Unavailable) as error:
        inform(f"failed to list the nodes: {error}; specify them with --node")
        return []


async def collect_kubernetes(programs: Programs, collection: Collection) -> None:
    """Add the output of each command."""
    kubectl = programs.with_timeout(collection.seconds).kubectl
    await asyncio.gather(
        *(collection.add(f"kubernetes/{name}", asyncio.to_thread(kubectl, *words)) for name, words in COMMANDS.items())
    )
