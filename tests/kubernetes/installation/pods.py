"""Runs the chart's control-plane pods as local processes on loopback addresses.

Each is PID 1 of a namespace, as in a container. Local directories replace its volumes' mount paths.
"""

import base64
import re
import subprocess
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from cilia.cli.commands.kubernetes.programs import NAMESPACE
from laboratory.kubernetes.apiserver import ApiServer
from tests.kubernetes.installation.chart import Json, environment, expand
from tools.tree import ROOT

_MOUNTED = re.compile(r"(?<![\w./])/(?=(?:tls|peers|pki|etc/nats|etcd|record|keeper)\b)")


@dataclass
class Host:
    """A node of the control plane."""

    name: str
    address: str
    root: Path
    apiserver: ApiServer
    processes: ExitStack = field(default_factory=ExitStack)

    def run(self, container: Json, **more: str) -> "subprocess.Popen[bytes]":
        """Start a container, which ends with the node."""
        variables = environment(container, self.name, self.address)
        command = [self._here(expand(word, variables)) for word in container["command"]]
        inherited = self.apiserver.environment
        variables |= {"PATH": f"{inherited['PATH']}:{ROOT / 'deploy'}", "PYTHONPATH": str(ROOT), **more}
        self.root.mkdir(exist_ok=True)
        with (self.root / f"{container['name']}.log").open("ab") as log:
            alone = ("unshare", "--pid", "--fork", "--kill-child", *command)
            process = subprocess.Popen(alone, env=variables, stdout=log, stderr=log)
        self.processes.enter_context(process)
        self.processes.callback(process.kill)
        return process

    def mount_secret(self, name: str, path: str) -> Path:
        """Put a Secret's files into a directory, once there is one."""
        self.apiserver.kubectl("wait", "--for=create", f"secret/{name}", f"--namespace={NAMESPACE}", "--timeout=120s")
        (self.root / path).mkdir(parents=True)
        for file, data in self.apiserver.get("secret", name, f"--namespace={NAMESPACE}")["data"].items():
            (self.root / path / file).write_bytes(base64.b64decode(data))
        return self.root / path

    def mount_config(self, config_map: Json, path: str) -> None:
        """Put a ConfigMap's files into a directory."""
        (self.root / path).mkdir(parents=True)
        for file, text in config_map["data"].items():
            (self.root / path / file).write_text(self._here(text))

    def _here(self, text: str) -> str:
        """Return a text with this node's paths, and with its own loopback address."""
        own = re.sub(r"(http:\W+)127\.0\.0\.1", rf"\g<1>{self.address}", text)
        return _MOUNTED.sub(f"{self.root}/", own)
