"""The releases from which Cilia upgrades, and clusters that a release's own code starts."""

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.state import StartedProcess
from laboratory.command_line import COMMAND_SECONDS, PROGRAM, cilia
from laboratory.programs.former_tree import ROOT

REVISIONS: Final = {1: "12a859c", 2: "36902125", 3: "5ba70a14"}
"""Format version -> the commit of its release."""
NODES: Final = ("node1", "node2")


@dataclass(frozen=True, slots=True)
class Release:
    """The command line of one built tree, directed at one local cluster."""

    format_version: int
    tree: Path
    cluster: str

    def cilia(self, *arguments: str, text: str = "") -> str:
        """Run a command that must succeed, with ``text`` as its input; return its output."""
        words = ("--cluster", self.cluster, *arguments)
        run = cilia(*words, text=text) if self.tree == ROOT else self._run_in_tree(words, text)
        assert run.returncode == 0, f"format {self.format_version}: {' '.join(arguments)}: {run.stdout}{run.stderr}"
        return run.stdout

    def _run_in_tree(self, words: tuple[str, ...], text: str) -> "subprocess.CompletedProcess[str]":
        return subprocess.run(
            [sys.executable, "-m", PROGRAM, *words],
            input=text,
            cwd=self.tree,
            env=os.environ | {"PYTHONPATH": str(self.tree)},
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS,
            check=False,
        )

    def start_cluster(self) -> LocalCluster:
        """Start the cluster. From format version 2 on it has TLS, hubble and a flow history."""
        external_host = "--world" if self.format_version == 1 else "--external-host"
        self.cilia("cluster", "up", "--name", self.cluster, "--nodes", str(len(NODES)), external_host)
        return LocalCluster.open(self.cluster)


def upgrade_services(cluster: LocalCluster, old: Release) -> None:
    """Replace the services with this tree's, as docs/operations/upgrade.md describes."""
    names = [name for name in cluster.state.processes if name.startswith("service/")]
    if old.format_version > 1:
        for name in names:
            cluster.restart_gently([name], lambda _: None)
        return
    processes.terminate(map(cluster.process, names))
    wanted = processes.commands(cluster.layout, (), 1, "", {}, {}, None)
    for name, (namespace, command) in wanted.items():
        cluster.state.processes.setdefault(name, StartedProcess(command, namespace, 0, 0))  # a new service
    cluster.restart_gently([name for name in wanted if name.startswith("service/")], lambda _: None)
