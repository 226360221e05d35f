"""Downloads and caches Kubernetes and helm (from conda-forge) and containerd (from Debian)."""

import os
import shutil
import subprocess
from functools import cache
from pathlib import Path
from typing import Final

from cilia.runtime.errors import Failure
from laboratory.programs.debian import NoPackages, unpack_unstable

VERSION: Final = "1.34.3"
PACKAGES: Final = (f"kubernetes={VERSION}", "kubernetes-helm=4.2.0")
PROGRAMS: Final = (
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
    "kubeadm",
    "kubelet",
    "kube-proxy",
    "kubectl",
    "helm",
)
CACHE: Final = Path(os.environ.get("LABORATORY_CACHE", "/var/cache/cilia"))
"""Cache of slow downloads and builds, which all checkouts share."""
PREFIX: Final = CACHE / f"kubernetes-{VERSION}"


class NoKubernetes(Failure):
    """Kubernetes cannot be installed or run on this machine."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"no Kubernetes {VERSION} on this machine: {reason}")


def find_binaries() -> Path:
    """Return the directory of the programs; micromamba fetches them the first time.

    Raises:
        NoKubernetes: They are not cached and cannot be downloaded.
    """
    directory = PREFIX / "bin"
    if all((directory / name).exists() for name in PROGRAMS):
        return directory
    if shutil.which("micromamba") is None:
        raise NoKubernetes(f"put micromamba on PATH, or {', '.join(PROGRAMS)} into {directory}")
    command = ["micromamba", "create", "-y", "-p", str(PREFIX), "-c", "conda-forge", *PACKAGES]
    fetched = subprocess.run(command, check=False, capture_output=True, text=True)
    if fetched.returncode:
        raise NoKubernetes(f"{' '.join(command)}: {fetched.stderr.strip()[-600:]}")
    return directory


def program(name: str) -> str:
    """Return the path of one of the programs.

    Raises:
        NoKubernetes: It is not cached and cannot be downloaded.
    """
    return str(find_binaries() / name)


@cache
def find_containerd() -> Path:
    """Return the directory of containerd 2, its shim and ctr, or ``$LABORATORY_CONTAINERD``.

    Raises:
        NoKubernetes: They are not cached and cannot be downloaded.
    """
    if named := os.environ.get("LABORATORY_CONTAINERD"):
        return Path(named)
    try:
        return unpack_unstable(("containerd",), CACHE / "containerd", program="containerd")
    except NoPackages as error:
        raise NoKubernetes(f"{error}; or name containerd's directory in LABORATORY_CONTAINERD") from error
