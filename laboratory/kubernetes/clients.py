"""Runs kubectl, helm and other commands against a test API server, with a given kubeconfig."""

import json
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from laboratory.errors import CommandFailed
from laboratory.kubernetes.binaries import find_binaries

SECONDS: Final = 900.0


class Clients:
    """Command-line clients of one API server.

    Args:
        enter: Command prefix that enters a network namespace from which the server is reachable.
    """

    def __init__(self, kubeconfig: Path, enter: Sequence[str] = ()) -> None:
        self.kubeconfig = kubeconfig
        self.enter = tuple(enter)

    @property
    def environment(self) -> dict[str, str]:
        """Environment in which kubectl, helm and cilia are found, and find the server."""
        cache = str(self.kubeconfig.parent / "cache")
        path = f"{find_binaries()}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        direct = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        return direct | {"KUBECONFIG": str(self.kubeconfig), "KUBECACHEDIR": cache, "PATH": path}

    def attempt(self, *command: str, text: str = "") -> "subprocess.CompletedProcess[str]":
        """Run a command with ``text`` on stdin, and return the result even if it fails."""
        entered, variables = [*self.enter, *command], self.environment
        return subprocess.run(
            entered, check=False, input=text, capture_output=True, text=True, env=variables, timeout=SECONDS
        )

    def run(self, *command: str, text: str = "") -> str:
        """Run any command as this user, and return its output.

        Raises:
            CommandFailed: It ended with an error.
        """
        done = self.attempt(*command, text=text)
        if done.returncode:
            raise CommandFailed(command, done)
        return done.stdout

    def kubectl(self, *arguments: str, text: str = "") -> str:
        """Run kubectl, as :meth:`run` does."""
        return self.run("kubectl", *arguments, text=text)

    def helm(self, *arguments: str) -> str:
        """Run helm, as :meth:`run` does."""
        return self.run("helm", *arguments)

    def apply(self, *objects: Mapping[str, Any]) -> None:
        """Create or change objects."""
        self.kubectl("apply", "-f", "-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def get(self, *arguments: str) -> Any:
        """Return what ``kubectl get`` finds: an object, or a list with ``items``."""
        return json.loads(self.kubectl("get", *arguments, "-o", "json"))
