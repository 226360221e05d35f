"""Clusters that a release's own code starts, and the upgrade of their control plane."""

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.command_line import COMMAND_SECONDS, cilia
from laboratory.programs.former_tree import ROOT, cli_module

NODES: Final = ("node1", "node2")


@dataclass(frozen=True, slots=True)
class Release:
    """The command line of one built tree, directed at one local cluster."""

    tree: Path
    cluster: str

    def cilia(self, *arguments: str, text: str = "") -> str:
        """Run a command that must succeed, with ``text`` as its input; return its output."""
        words = ("--cluster", self.cluster, *arguments)
        run = cilia(*words, text=text) if self.tree == ROOT else self._run_in_tree(words, text)
        assert run.returncode == 0, f"{self.tree}: {' '.join(arguments)}: {run.stdout}{run.stderr}"
        return run.stdout

    def _run_in_tree(self, words: tuple[str, ...], text: str) -> "subprocess.CompletedProcess[str]":
        return subprocess.run(
            [sys.executable, "-m", cli_module(self.tree), *words],
            input=text,
            cwd=self.tree,
            env=os.environ | {"PYTHONPATH": str(self.tree)},
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS,
            check=False,
        )

    def start_cluster(self) -> LocalCluster:
        """Start the cluster, with TLS, hubble and a flow history."""
        self.cilia("cluster", "up", "--name", self.cluster, "--nodes", str(len(NODES)), "--external-host")
        return LocalCluster.open(self.cluster)


def upgrade_services(cluster: LocalCluster) -> None:
    """Replace the services with this tree's, as docs/operations/upgrade.md describes."""
    for name in [name for name in cluster.state.processes if name.startswith("service/")]:
        cluster.restart_gently([name], lambda _: None)
