"""Builds an earlier git revision of Cilia, so that tests can run it beside the current code."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
PREVIOUS: Final = "77b3aed6"
"""The commit of the latest release, 0.4."""


def cli_module(tree: Path) -> str:
    """Return the module of a tree's command line, which release 0.4 has in another folder."""
    return "cilia.cli.commands.cli" if (tree / "cilia/cli").is_dir() else "cilia.commands.cli"


def objects_of(tree: Path) -> Path:
    """Return the directory of a built tree's BPF objects."""
    return next(tree.glob("cilia/**/datapath/objects"))


@contextmanager
def former_tree(revision: str) -> Iterator[Path]:
    """Unpack and build a former revision for the block; it runs on this environment's packages.

    Raises:
        subprocess.CalledProcessError: git doesn't know the revision, or it doesn't build.
    """
    archive = subprocess.run(["git", "archive", revision], cwd=ROOT, capture_output=True, check=True).stdout
    with TemporaryDirectory(prefix="former-") as scratch:
        subprocess.run(["tar", "-x", "-C", scratch], input=archive, check=True)
        subprocess.run([sys.executable, "tools/build.py"], cwd=scratch, check=True, stdout=subprocess.DEVNULL)
        yield Path(scratch)
