"""Unpacks Docker's programs from Debian's packages, without installing them.

They are cached in build/compose. apt verifies each package against the archive's signature.
"""

import json
import os
from typing import Final

from tools.kernels.images import run
from tools.tree import ROOT

CACHE: Final = ROOT / "build/compose"
PROGRAMS: Final = CACHE / "root"
MULTIARCH: Final = f"{os.uname().machine}-linux-gnu"
ARCHIVE: Final = "http://deb.debian.org/debian"
KEYS: Final = "/usr/share/keyrings/debian-archive-keyring.gpg"
ENGINE: Final = ("containerd", "docker-cli", "docker-compose", "docker.io")
"""Packages of Debian 13, whose engine and compose are newer; they run on Debian 12."""
TOOLS: Final = (
    *("runc", "tini"),
    *("iptables", "libip4tc2", "libip6tc2", "libxtables12", "libnetfilter-conntrack3", "libnfnetlink0"),
    *("slirp4netns", "libslirp0"),  # the engine's way to registries
    *("busybox-static", "mmdebstrap"),  # images
)
"""Packages of Debian 12."""


def environment() -> dict[str, str]:
    """Return the environment in which the programs run."""
    libraries = PROGRAMS / "usr/lib" / MULTIARCH
    return os.environ | {
        "DOCKER_CONFIG": str(CACHE),
        "PATH": f"{PROGRAMS}/bin:{PROGRAMS}/usr/bin:{PROGRAMS}/usr/sbin:{os.environ['PATH']}",
        "LD_LIBRARY_PATH": f"{libraries}:{PROGRAMS}/lib/{MULTIARCH}",
        "XTABLES_LIBDIR": str(libraries / "xtables"),
    }


def prepare_programs() -> None:
    """Fetch and unpack the packages, unless they are here.

    Raises:
        CannotPrepare: They aren't to be had; says why.
    """
    wanted = [f"{name}/trixie" for name in ENGINE] + [f"{name}/bookworm" for name in TOOLS]
    done = CACHE / "packages"
    if done.exists() and done.read_text().split() == wanted:
        return
    packages, lists = CACHE / "archives", CACHE / "lists"
    for directory in (PROGRAMS, packages, lists / "partial"):
        directory.mkdir(parents=True, exist_ok=True)
    sources = CACHE / "sources.list"
    sources.write_text("".join(f"deb [signed-by={KEYS}] {ARCHIVE} {suite} main\n" for suite in ("bookworm", "trixie")))
    options = {
        "APT::Sandbox::User": "root",
        "Dir::Cache": CACHE / "cache",
        "Dir::Etc::SourceList": sources,
        "Dir::Etc::SourceParts": "/dev/null",
        "Dir::State::Lists": lists,
    }
    apt = ["apt-get", "-q", *(f"-o{name}={value}" for name, value in options.items())]
    run([*apt, "update"])
    run([*apt, "download", *wanted], packages)
    for archive in packages.glob("*.deb"):
        run(["dpkg-deb", "-x", str(archive), str(PROGRAMS)])
        archive.unlink()
    iptables = PROGRAMS / "usr/sbin/iptables"  # Debian's alternatives would make it
    iptables.unlink(missing_ok=True)
    iptables.symlink_to("xtables-nft-multi")
    plugins = {"cliPluginsExtraDirs": [str(PROGRAMS / "usr/libexec/docker/cli-plugins")]}
    (CACHE / "config.json").write_text(json.dumps(plugins))
    done.write_text("\n".join(wanted))
