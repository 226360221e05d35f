"""Boots systemd as PID 1 of a test machine, in order to test the units that Cilia ships.

The machine has its own PID, mount and cgroup namespaces, and uses a node's network namespace. It
sees none of the host's units, and the host sees none of its mounts.
"""

import json
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import cilia
from cilia.cli.localcluster.layout import netns_path
from laboratory.ownership import record_as_owned
from laboratory.runtimes.cgroups import remove_empty
from laboratory.wait import block_until

SYSTEMD: Final = Path("/lib/systemd/systemd")
ROOT: Final = Path(cilia.__file__).parent.parent
UNITS: Final = ROOT / "deploy" / "systemd"
BOOT: Final = Path(__file__).with_suffix(".sh")
_UNSHARE: Final = "unshare --mount --propagation slave --pid --cgroup --ipc --uts --fork --kill-child"


class Machine:
    """Machine whose first process is systemd."""

    def __init__(self, pid: int) -> None:
        self.pid = pid

    def run(self, *command: str, text: str = "") -> "subprocess.CompletedProcess[str]":
        """Run a command on it."""
        entered = ("nsenter", f"--target={self.pid}", "--mount", "--pid", "--net", "--uts", *command)
        return subprocess.run(entered, input=text, capture_output=True, text=True, check=False, timeout=300)

    def systemctl(self, *arguments: str) -> str:
        """Run systemctl; return what it prints."""
        done = self.run("systemctl", *arguments)
        assert done.returncode == 0, f"systemctl {' '.join(arguments)}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def write(self, path: str, content: str) -> None:
        """Write a file that only this machine sees."""
        done = self.run("sh", "-c", f"cat >{shlex.quote(path)}", text=content)
        assert done.returncode == 0, done.stderr

    def output(self) -> str:
        """Return what its services have written."""
        return self.run("cat", "/run/systemd/output").stdout

    def main_pid(self, unit: str) -> int:
        """Return a unit's main PID in the machine's PID namespace, or 0 if it is not running."""
        return int(self.systemctl("show", "--property=MainPID", "--value", unit))


@contextmanager
def boot(name: str, network: str, log: Path, *, installation: Path | None = None) -> Iterator[Machine]:
    """Run a machine in a network namespace; all of its processes end with the block.

    Args:
        installation: Becomes /opt/cilia, instead of this checkout. No units are installed.
    """
    assert SYSTEMD.exists(), f"{SYSTEMD} is not installed; run 'tools/bootstrap systemd'"
    group = Path("/sys/fs/cgroup")
    group = (group / "unified" if (group / "unified").is_dir() else group) / name
    packages = Path(sys.prefix, "lib", f"python3.{sys.version_info.minor}", "site-packages").relative_to(ROOT)
    places = {"PYTHON": sys.base_prefix, "SOURCE": str(ROOT), "PACKAGES": str(packages)}
    places["INSTALLATION"] = str(installation or "")
    record_as_owned(name)
    group.mkdir()
    script = f"echo $$ >{group}/cgroup.procs && exec {_UNSHARE} sh {BOOT}"
    with log.open("wb") as output:
        unshare = subprocess.Popen(
            ["nsenter", f"--net={netns_path(network)}", "sh", "-c", script],
            env=os.environ | places,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        machine = Machine(block_until(lambda: _child(unshare)))
        block_until(lambda: machine.run("systemctl", "is-system-running").stdout.strip() in ("running", "degraded"))
        yield machine
    finally:
        if child := _child(unshare):
            os.kill(child, signal.SIGKILL)
        unshare.kill()
        unshare.wait()
        block_until(lambda: "populated 0" in (group / "cgroup.events").read_text())
        remove_empty(name)


def _child(process: "subprocess.Popen[bytes]") -> int:
    assert process.poll() is None, "the machine has ended; its log says why"
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
    return int(children[0]) if children else 0


def write_toml(settings: Mapping[str, Any]) -> str:
    """Return settings, some of them in groups, as TOML."""
    plain = {name: value for name, value in settings.items() if not isinstance(value, dict)}
    lines = [f"{name} = {json.dumps(value)}" for name, value in plain.items() if value is not None]
    for name, value in settings.items():
        if isinstance(value, dict):
            lines += [f"[{name}]", write_toml(value)]
    return "\n".join(lines)
