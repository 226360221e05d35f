"""Unpacks the newest etcd in Debian into build/etcd, without installing it.

apt gets a private source list for Debian unstable, on the mirror that this machine already uses.
It checks each package against the archive's signature.
"""

import tempfile
from pathlib import Path
from typing import Final

from tools.kernels.images import CannotPrepare, run
from tools.tree import ROOT

CACHE: Final = ROOT / "build/etcd"
KEYRING: Final = "/usr/share/keyrings/debian-archive-keyring.gpg"
PACKAGES: Final = ("etcd-server", "etcd-client")


def unpack_newest_etcd() -> Path:
    """Return the directory of etcd's programs. Only the first call downloads them.

    Raises:
        CannotPrepare: The packages cannot be downloaded, or do not run on this machine.
    """
    root = CACHE / "sid"
    if not root.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
            _download(Path(scratch))
            for archive in Path(scratch).glob("*.deb"):
                run(["dpkg-deb", "-x", str(archive), f"{scratch}/root"])
            Path(scratch, "root").rename(root)
    programs = root / "usr/bin"
    run([str(programs / "etcd"), "--version"])
    return programs


def _download(directory: Path) -> None:
    mirrors = run(["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]).split()
    if not mirrors:
        raise CannotPrepare("apt knows no Debian mirror; try apt-get update")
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
    run([*apt, "update", "--error-on=any"])
    run([*apt, "download", *(f"{name}/sid" for name in PACKAGES)], directory)
