"""``cilia ui``: forwards a port to Cilia's web UI, in a local cluster or on Kubernetes."""

import argparse
import asyncio
import socket
from typing import Final

from cilia.cli.commands.arguments import Parsers, leaf_command
from cilia.cli.commands.kubernetes.choice import cluster_named, is_kubernetes
from cilia.cli.commands.kubernetes.programs import programs_for
from cilia.cli.commands.kubernetes.web import forward_page
from cilia.cli.commands.output import inform
from cilia.cli.localcluster.discovery import find_cluster, token_file
from cilia.cli.localcluster.forwarder import LOOPBACK, forward_port
from cilia.runtime.errors import BadInput, Unavailable
from cilia.runtime.net.netns import enter

PORT: Final = 12000


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = leaf_command(commands, "ui", run, "  cilia ui\n  cilia ui --port 8080\n  cilia --cluster k8s ui\n")
    parser.add_argument(
        "--port", type=int, default=PORT, help="local port to listen on; 0 picks a free port (default %(default)s)"
    )


def run(arguments: argparse.Namespace) -> None:
    """Print the link, and forward its port until interrupted."""
    if arguments.nats:
        raise BadInput(
            "--nats",
            "'cilia ui' is for local clusters and Kubernetes; "
            f"elsewhere, the hubble component serves the web UI on port {PORT}",
        )
    if not 0 <= arguments.port < 1 << 16:
        raise BadInput("--port", f"{arguments.port} is not a number from 0 to 65535")
    if is_kubernetes(arguments):
        forward_page(programs_for(cluster_named(arguments)), arguments.port, _show_link)
        return
    cluster = find_cluster(arguments.cluster)
    if not token_file(cluster.name).exists():
        raise Unavailable("the web UI", f"cluster {cluster.name} does not run a hubble component that serves it")
    try:
        listening = socket.create_server((LOOPBACK, arguments.port))
    except OSError as error:
        raise BadInput("--port", f"{error.strerror}; --port 0 picks a free port") from error
    enter(cluster.hub_path)
    token = token_file(cluster.name).read_text().strip()
    _show_link(f"http://{LOOPBACK}:{listening.getsockname()[1]}/#token={token}")
    asyncio.run(forward_port(listening, LOOPBACK, PORT))


def _show_link(link: str) -> None:
    print(link, flush=True)
    inform("open this link in a browser; press Ctrl-C to stop")
