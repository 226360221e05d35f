"""Applies and deletes a local cluster's policies for tests, by running ``cilia policy``."""

import json
import subprocess
from typing import Final

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.command_line import cilia
from laboratory.wait import block_until

NOT_FOUND: Final = "nothing was deleted"


class Policies:
    """``cilia policy`` against one cluster."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster

    def cilia(self, *arguments: str, text: str = "") -> "subprocess.CompletedProcess[str]":
        """Run the command line."""
        return cilia("--cluster", self._cluster.layout.name, *arguments, text=text)

    def apply(self, text: str) -> None:
        """Apply documents, and wait until all nodes enforce them."""
        run = self.cilia("policy", "apply", "-f", "-", "--wait", text=text)
        assert run.returncode == 0, run.stderr

    def delete(self, *names: str) -> None:
        """Delete policies, and wait until all nodes have applied the change."""
        run = self.cilia("policy", "delete", "--wait", *names)
        assert run.returncode == 0, run.stderr

    def delete_all(self) -> None:
        """Remove whatever a test applied.

        Any replica may answer the listing, and for a moment after a restore of etcd one may still
        list a policy that is gone. The deletion is then refused as a whole, so list again.
        """
        block_until(self._delete_listed)

    def _delete_listed(self) -> bool:
        run = self.cilia("policy", "list", "-o", "json")
        assert run.returncode == 0, run.stderr
        names = [f"{policy['kind']}/{policy['namespace']}/{policy['name']}" for policy in json.loads(run.stdout)]
        if not names:
            return True
        run = self.cilia("policy", "delete", "--wait", *names)
        assert run.returncode == 0 or NOT_FOUND in run.stderr, run.stderr
        return run.returncode == 0
