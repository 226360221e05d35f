"""Packages and sources of Debian bookworm, unpacked beside the system and never installed."""

import subprocess
from pathlib import Path
from typing import Final

from cilia.runtime.errors import Failure

ARCHIVE: Final = "[signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian bookworm main"


class NotBuilt(Failure):
    """A step of the build failed."""

    def __init__(self, step: str, reason: str) -> None:
        super().__init__(f"upstream's specs can't be built: {step}: {reason}")


def run_step(*command: str | Path, directory: Path, environment: dict[str, str] | None = None) -> None:
    """Run a step of the build.

    Raises:
        NotBuilt: It failed, or its program is missing.
    """
    step = " ".join(map(str, command))
    try:
        done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
    except FileNotFoundError as error:
        raise NotBuilt(step, f"{command[0]} is not installed") from error
    if done.returncode:
        raise NotBuilt(step, done.stderr.strip()[-2000:])


class Archive:
    """Debian's archive, as apt sees it that believes nothing to be installed."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        (directory / "lists/partial").mkdir(parents=True)
        (directory / "sources.list").write_text(f"deb {ARCHIVE}\ndeb-src {ARCHIVE}\n")
        self._apt("update", into=directory)

    def unpack(self, *packages: str, root: Path, dependencies: bool) -> None:
        """Unpack packages below a root."""
        fetched = self._directory / root.name
        (fetched / "partial").mkdir(parents=True)
        verb = ("install", "--yes", "--download-only", "--no-install-recommends") if dependencies else ("download",)
        self._apt(*verb, *packages, into=fetched)
        for package in sorted(fetched.glob("*.deb")):
            run_step("dpkg-deb", "--extract", package, root, directory=fetched)

    def unpack_source(self, package: str, tree: Path) -> None:
        """Unpack a source package, with Debian's patches."""
        self._apt("source", "--download-only", package, into=self._directory)
        (description,) = self._directory.glob(f"{package}_*.dsc")
        tree.parent.mkdir(parents=True)
        run_step("dpkg-source", "--extract", description, tree, directory=self._directory)

    def _apt(self, *arguments: str, into: Path) -> None:
        options = {
            "Dir::Etc::SourceList": self._directory / "sources.list",
            "Dir::Etc::SourceParts": "-",
            "Dir::State::Lists": self._directory / "lists",
            "Dir::State::status": "/dev/null",
            "Dir::Cache": self._directory,
            "Dir::Cache::Archives": into,
        }
        run_step("apt-get", *(f"-o{name}={value}" for name, value in options.items()), *arguments, directory=into)
