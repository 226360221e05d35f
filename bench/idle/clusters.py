"""Starts an idle cluster with ``cilia cluster up``, from a checkout of any release."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.procfs import marked_pids
from cilia.cli.localcluster.state import load_state
from laboratory.programs.former_tree import cli_module

ADD_PODS: Final = """
import sys
from laboratory.cluster import LocalCluster  # the name that every release has

cluster = LocalCluster.open(sys.argv[1])
for node in cluster.state.nodes:
    for app in ("web", "db"):
        cluster.pod(node.name, "shop", f"{app}-{node.name}", {"app": app})
"""


@contextmanager
def idle_cluster(tree: Path, name: str, *flags: str) -> Iterator[str]:
    """Run three nodes with two pods each for the block. Yields the cluster's name.

    Raises:
        subprocess.CalledProcessError: The cluster did not start; the reason is on stderr.
    """

    def run_python(*arguments: str) -> None:
        environment = os.environ | {"PYTHONPATH": str(tree)}
        subprocess.run((sys.executable, *arguments), cwd=tree, env=environment, stdout=subprocess.DEVNULL, check=True)

    command = ("-m", cli_module(tree), "cluster")
    run_python(*command, "up", "--name", name, *flags)
    try:
        run_python("-c", ADD_PODS, name)
        yield name
    finally:
        run_python(*command, "down", "--name", name)


def find_processes(cluster: str) -> dict[int, str]:
    """Return the role of each process by its ID: ``etcd``, ``nats``, ``agent`` or a component.

    A process that another one started, such as an agent's ``cilia-dns``, has its parent's role.
    """
    roles = {
        process.pid: "agent" if name.startswith("agent/") else name.removeprefix("service/").removesuffix("-1")
        for name, process in load_state(cluster).processes.items()
    }
    for pid in sorted(marked_pids(cluster) - roles.keys()):
        parent = int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])
        roles[pid] = roles.get(parent, "agent")  # only agents detach their children
    return roles
