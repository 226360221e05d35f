"""``cilia cleanup``: removes the programs, devices and state that the agent left on this node."""

import argparse
import os
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Final

from cilia.cli.commands.arguments import Parsers, leaf_command
from cilia.cli.commands.kubernetes.choice import cluster_named
from cilia.cli.commands.output import inform
from cilia.cli.localcluster.discovery import require_root
from cilia.runtime.errors import BadInput, Failure
from cilia.runtime.files.encoding import BadEncoding, decode_text

CONFIG: Final = Path("/etc/cilia/agent.toml")
_TEARDOWN_MODULE: Final = "services.agent.programs.teardown"
"""The agent's teardown module. It runs as a subprocess, because the CLI must not import a
component.
"""


class NotConfirmed(Failure):
    """The user did not confirm the removal."""

    exit_code = 2

    def __init__(self) -> None:
        super().__init__("nothing was removed: answer 'yes', or pass --yes")


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = leaf_command(
        commands,
        "cleanup",
        clean_host,
        "  cilia cleanup\n  cilia cleanup --config node.toml --yes\n",
    )
    parser.add_argument("--config", type=Path, default=CONFIG, help="agent configuration file (default %(default)s)")
    parser.add_argument("--yes", action="store_true", help="do not ask for confirmation")


def clean_host(arguments: argparse.Namespace) -> int:
    """Run the agent's teardown program, which refuses to work while an agent is running."""
    require_root("cleanup")
    if not arguments.config.is_file():
        reason = "no such file; cleanup needs the agent's configuration to find what to remove"
        raise BadInput(f"--config {arguments.config}", reason)
    _refuse_other_cluster(arguments)
    if not arguments.yes:
        inform(
            "Pods that still run on this node will lose their network, and the node will be removed from the cluster."
        )
        if not sys.stdin.isatty() or input("Remove everything that the agent created? ") != "yes":
            raise NotConfirmed
    removal = (sys.executable, "-P", "-m", _TEARDOWN_MODULE, "--config", str(arguments.config))
    cluster = ("--cluster", arguments.cluster) if arguments.cluster else ()
    return subprocess.run((*removal, *cluster), stdin=subprocess.DEVNULL, check=False).returncode


def _refuse_other_cluster(arguments: argparse.Namespace) -> None:
    """Refuse to clean up this host if the user selected a cluster that its agent is not in."""
    if not (named := cluster_named(arguments)):
        return
    try:
        settings = tomllib.loads(decode_text(arguments.config.read_bytes()))
    except (tomllib.TOMLDecodeError, BadEncoding) as error:
        raise BadInput(str(arguments.config), str(error)) from None
    own = settings.get("cluster") or os.environ.get("CILIA_CLUSTER") or "local"
    if named != own:
        raise BadInput(
            f"cluster {named!r}",
            f"the agent that {arguments.config} configures is in cluster {own!r}; nothing was removed",
        )
