"""Runs CLI commands against a real cluster and captures their output."""

import json
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.pod import Pod
from laboratory.command_line import PROGRAM, cilia
from laboratory.wait import block_until
from tests.unit.cli.commands.fake_cluster import Run
from tests.unit.cli.commands.results import check_result


def isolate(app: str, **more: Any) -> str:
    """Return the policy ``shop/<app>``, which lets nothing in."""
    spec = {"endpointSelector": {"matchLabels": {"app": app}}, "ingress": [{}], **more}
    head = {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy"}
    return json.dumps({**head, "metadata": {"name": app, "namespace": "shop"}, "spec": spec})


def pings(pod: Pod, address: str, *options: str) -> bool:
    """Tell whether one ping is answered."""
    command = ("nsenter", f"--net={netns_path(pod.network)}", "ping", "-c", "1", "-W", "0.5", *options, address)
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


@dataclass(frozen=True)
class Shell:
    """Shell of a user of one cluster."""

    cluster: LocalCluster
    room: Path

    def __call__(self, line: str, text: str = "", *, code: int | None = 0) -> Run:
        """Run ``cilia <line>``, which must end with a code, if one is given."""
        words = self._words(line)
        done = cilia(*words, text=text)
        assert code in (None, done.returncode), done
        check_result(words, done.stdout)
        return Run(done.returncode, done.stdout, done.stderr)

    def until(self, line: str, *texts: str) -> Run:
        """Run a command until it prints some texts, however they are spaced."""
        runs = []

        def has_them() -> bool:
            runs.append(self(line, code=None))
            print(runs[-1].out, runs[-1].err)
            return all(text in " ".join(runs[-1].out.split()) for text in texts)

        block_until(has_them)
        return runs[-1]

    @contextmanager
    def following(self, line: str) -> Iterator[Callable[[str], object]]:
        """Have a command run; yields what waits until it has printed a text."""
        screen, command = self.room / "screen", (sys.executable, "-m", PROGRAM, *self._words(line))
        with screen.open("w") as file, subprocess.Popen(command, stdout=file, stderr=file) as process:
            try:
                yield lambda text: block_until(lambda: text in screen.read_text())
            finally:
                process.kill()
                print(screen.read_text())

    def _words(self, line: str) -> list[str]:
        return [*shlex.split(line), "--cluster", self.cluster.layout.name]
