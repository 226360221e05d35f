"""Unpacks packages of Debian unstable into a directory, without installing them.

apt gets a private source list, on the mirror that this machine already uses. It checks each package
against the archive's signature.
"""

import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from cilia.runtime.errors import Failure

KEYRING: Final = "/usr/share/keyrings/debian-archive-keyring.gpg"


class NoPackages(Failure):
    """Packages cannot be downloaded, or do not run on this machine."""


def unpack_unstable(packages: Sequence[str], root: Path, *, program: str) -> Path:
    """Return the directory of the packages' programs. They are downloaded if ``root`` is missing.

    Raises:
        NoPackages: The download failed, or ``program --version`` does.
    """
    if not root.exists():
        root.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=root.parent) as scratch:
            _download(packages, Path(scratch))
            for archive in Path(scratch).glob("*.deb"):
                _run(["dpkg-deb", "-x", str(archive), f"{scratch}/root"])
            Path(scratch, "root").rename(root)
    programs = root / "usr/bin"
    _run([str(programs / program), "--version"])
    return programs


def _download(packages: Sequence[str], directory: Path) -> None:
    mirrors = _run(["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]).split()
    if not mirrors:
        raise NoPackages("apt knows no Debian mirror; try apt-get update")
    sources = directory / "sources.list"
    sources.write_text(f"deb [signed-by={KEYRING} target=Packages] {mirrors[0]} sid main\n")
    (directory / "lists/partial").mkdir(parents=True)
    options = {
        "APT::Sandbox::User": "root",
        "Dir::Cache": directory / "cache",
        "Dir::Etc::SourceList": sources,
        "Dir::Etc::SourceParts": directory / "none",
        "Dir::State::Lists": directory / "lists",
    }
    apt = ["apt-get", "-q", *(f"-o{name}={value}" for name, value in options.items())]
    _run([*apt, "update", "--error-on=any"])
    _run([*apt, "download", *(f"{name}/sid" for name in packages)], directory)


def _run(command: Sequence[str], directory: Path | None = None) -> str:
    try:
        return subprocess.run(command, check=True, capture_output=True, text=True, cwd=directory).stdout
    except FileNotFoundError as error:
        raise NoPackages(f"{command[0]} is not installed") from error
    except subprocess.CalledProcessError as error:
        raise NoPackages(f"{' '.join(command)}: {error.stderr.strip()}") from error
