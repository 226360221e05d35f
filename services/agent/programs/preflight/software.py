"""Checks of other software on the host: network managers, container runtimes and CNI networks."""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from cilia.contracts.host_checks import HostFinding
from services.agent.base.config import Config
from services.agent.features.cni.installation import may_overwrite

_NETWORKD_SETTINGS: Final = (
    "etc/systemd/networkd.conf",
    *(f"{top}/systemd/networkd.conf.d/*.conf" for top in ("etc", "run", "usr/lib")),
)
_KEEPS_ROUTES: Final = re.compile(r"^\s*ManageForeignRoutes\s*=\s*(no|false|off|0)\s*$", re.MULTILINE)
_VERSION: Final = re.compile(r"(\d+)\.(\d+)\.\d+")
OLDEST_CONTAINERD: Final = (1, 6)
PODMAN_WITHOUT_CNI: Final = (5, 0)
TIMEOUT_SECONDS: Final = 20


def check_networkd(root: Path = Path("/")) -> Iterator[HostFinding]:
    """Check that a running systemd-networkd leaves Cilia's routes alone."""
    if not (root / "run/systemd/netif/state").exists():
        return
    files = (file for pattern in _NETWORKD_SETTINGS for file in root.glob(pattern))
    if any(_KEEPS_ROUTES.search(file.read_text(errors="replace")) for file in files):
        yield HostFinding.ok("networkd", "systemd-networkd is configured not to delete Cilia's routes")
    else:
        found = "a restart of systemd-networkd deletes Cilia's routes until the agent repairs them"
        yield HostFinding.warning("networkd", found, "install the files of deploy/systemd/networkd")


def check_runtimes() -> Iterator[HostFinding]:
    """Check the versions of the installed container runtimes."""
    outputs = {program: output_of(program, "--version") for program in ("containerd", "crio", "podman")}
    findings = [check_runtime_version(program, output) for program, output in outputs.items() if output is not None]
    advice = "install one of them, or use Docker (docs/getting-started/docker.md)"
    yield from findings or [HostFinding.skipped("runtime", "containerd, CRI-O and podman are not on the PATH", advice)]


def check_runtime_version(program: str, output: str) -> HostFinding:
    """Return the finding for the output of a runtime's ``--version``."""
    found = _VERSION.search(output)
    if found is None:
        return HostFinding.skipped(
            "runtime", f"{program} --version shows no version", "check the runtime's version manually"
        )
    name, version = f"{program} {found[0]}", (int(found[1]), int(found[2]))
    if program == "containerd" and version < OLDEST_CONTAINERD:
        return HostFinding.warning("runtime", f"Cilia is not tested with {name}", "use containerd 1.6 or later")
    if program == "podman" and version >= PODMAN_WITHOUT_CNI:
        advice = "start containers with --network none and Cilia's annotations (docs/getting-started/containers.md)"
        return HostFinding.warning("runtime", f"{name} does not support CNI plugins", advice)
    return HostFinding.ok("runtime", name)


def check_cni(config: Config) -> Iterator[HostFinding]:
    """Check that runtimes will use Cilia's CNI configuration: they take the first file by name."""
    if not config.cni.configuration:
        return
    ours = Path(config.cni.configuration)
    others = (file for pattern in ("*.conf", "*.conflist", "*.json") for file in ours.parent.glob(pattern))
    first = min([ours, *others])
    if not may_overwrite(ours):
        advice = "remove the other plugin's file, or change cni.configuration"
        yield HostFinding.problem("cni", f"{ours} configures another CNI plugin", advice)
    elif "multus" in first.name:
        yield HostFinding.ok(
            "cni", f"the container runtime will use Multus ({first}); its default network must be {ours.name}"
        )
    elif first != ours:
        found = f"containerd and CRI-O use {first}, which sorts before {ours.name}"
        yield HostFinding.warning(
            "cni", found, "remove the other plugin's file, or give cni.configuration a name that sorts first"
        )
    else:
        yield HostFinding.ok(
            "cni", f"the container runtime will use {ours}, because no other CNI configuration sorts before it"
        )


def output_of(program: str, *arguments: str) -> str | None:
    """Return a program's output; None if it is not installed.

    Raises:
        OSError: It failed or did not finish.
    """
    path = shutil.which(program, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin")
    if path is None:
        return None
    command = [path, *arguments]
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, errors="replace", timeout=TIMEOUT_SECONDS, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise OSError(f"{program} did not finish within {TIMEOUT_SECONDS} s") from error
    if done.returncode:
        raise OSError(f"{program} failed: {done.stderr.strip()}")
    return done.stdout
