"""Refuses commands that need the agent's code if only the package ``cilia-cli`` is installed."""

import argparse
from pathlib import Path
from typing import Final

from cilia.runtime.errors import Failure

AGENT_COMMANDS: Final = (
    "bgp speaker",
    "cleanup",
    "cluster",
    "demo",
    "docker serve",
    "node check",
    "pki serve",
    "trace",
)
_AGENT_DIR: Final = Path(__file__).parents[3] / "services/agent"


class NeedsFullPackage(Failure):
    """A command needs the full package, and only the command line is installed."""

    def __init__(self, command: str) -> None:
        super().__init__(
            f"'cilia {command}' needs the full package for Linux; only the client package cilia-cli is installed "
            "(see docs/getting-started/packages.md)"
        )


def require_agent(command: str) -> None:
    """Raise NeedsFullPackage for a command, unless the agent is installed."""
    if not _AGENT_DIR.is_dir():
        raise NeedsFullPackage(command)


def check_package(arguments: argparse.Namespace) -> None:
    """Check that the installed package can run a command.

    Raises:
        NeedsFullPackage: It cannot.
    """
    if _AGENT_DIR.is_dir() or getattr(arguments, "copy_examples", None):
        return
    for command in (arguments.noun, f"{arguments.noun} {getattr(arguments, 'verb', '')}"):
        if command in AGENT_COMMANDS:
            raise NeedsFullPackage(command)
