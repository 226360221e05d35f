"""Fetches programs from conda-forge, for tests and benchmarks."""

import shutil
import subprocess

from cilia.runtime.errors import Failure
from laboratory.kubernetes.binaries import CACHE


class NotFetched(Failure):
    """A program is not installed and cannot be fetched."""


def find_program(name: str, version: str) -> str:
    """Return the path of a program; micromamba fetches it the first time. Raises NotFetched."""
    prefix = CACHE / f"{name}-{version}"
    if found := shutil.which(name) or shutil.which(name, path=prefix / "bin"):
        return found
    if not shutil.which("micromamba"):
        raise NotFetched(f"put {name} or micromamba on PATH")
    command = ["micromamba", "create", "-y", "-p", str(prefix), "-c", "conda-forge", f"{name}={version}"]
    fetched = subprocess.run(command, check=False, capture_output=True, text=True)
    if fetched.returncode:
        raise NotFetched(f"{' '.join(command)}: {fetched.stderr.strip()[-600:]}")
    return str(prefix / "bin" / name)
