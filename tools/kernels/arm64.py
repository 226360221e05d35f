"""Prepares the kernels and the root file system for testing the data plane on arm64 in QEMU.

An arm64 guest cannot run this machine's programs, so it gets its own root under
build/kernels/arm64. The root contains Debian's packages and Cilia's pinned Python dependencies. apt
keeps separate state there, so this machine's dpkg configuration is unchanged. Packages are only
unpacked, because their maintainer scripts cannot run on the host.
"""

import shutil
import sys
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from tools.build import PLUGIN, build_objects
from tools.kernels.images import CACHE, ROOT, Board, Image, fetch, pack, run
from tools.kernels.machine import snapshot

HOME: Final = CACHE / "arm64"
KERNELS: Final = {
    "6.1": ("linux-image-arm64", "cortex-a72"),
    "6.12": ("linux-image-6.12-arm64-16k", "neoverse-n1"),
}
"""Version -> Debian 12's package, and QEMU's processor.

The first has 4 KiB pages and no LSE atomics. The second has 16 KiB pages and LSE atomics, for which
the JIT emits other instructions.
"""
PACKAGES: Final = (
    *("base-files", "bash", "busybox-static", "coreutils", "dash", "grep", "mount", "netbase", "util-linux"),
    *("clang", "gcc", "libbpf-dev", "libc6-dev", "llvm", "python3-dev"),  # tests compile programs
    *("bpftool", "etcd-server", "iproute2", "iputils-ping", "nftables", "procps"),
)
PYTHON: Final = "3.11"
"""Version of Debian 12's Python."""
GLIBC_MINOR: Final = 36
"""Debian 12 has glibc 2.36, and runs the wheels for that and any older version."""
FILES: Final = {
    "etc/passwd": "root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n",
    "etc/group": "root:x:0:\nnogroup:x:65534:\n",
    "etc/hosts": "127.0.0.1 localhost\n::1 localhost\n",
}
"""Files that maintainer scripts or the installer would write."""


def prepare(versions: Iterable[str]) -> list[Image]:
    """Fetch the root unless it is here, and the newest kernel of each version.

    Raises:
        CannotPrepare: A package or a wheel is not available, or this machine lacks a tool.
    """
    root, options = HOME / "root", apt_options()
    run(["apt-get", *options, "update"])
    prepare_root(root)
    images = []
    for version in versions:
        package, processor = KERNELS[version]
        image = replace(fetch(package, options), board=board(processor), root=root, python="/usr/bin/python3")
        pack(image, root / "bin/busybox")
        images.append(image)
    return images


def board(processor: str) -> Board:
    """Return QEMU's generic arm64 machine. It has one serial port, so reports use a PCI card."""
    return Board(
        qemu="qemu-system-aarch64",
        package="qemu-system-arm",
        options=("-machine", "virt", "-cpu", processor),
        console="ttyAMA0",
        results="ttyS0",
        results_device="pci-serial",
    )


def apt_options() -> list[str]:
    """Create apt's private state; return the options with which apt sees an empty arm64 system."""
    for directory in ("lists/partial", "cache/archives/partial"):
        (HOME / directory).mkdir(parents=True, exist_ok=True)
    (HOME / "status").touch()
    options = {
        "APT::Architecture": "arm64",
        "APT::Architectures": "arm64",
        "APT::Sandbox::User": "root",
        "Dir::Cache": HOME / "cache",
        "Dir::State": HOME,
        "Dir::State::status": HOME / "status",
    }
    return [f"-o{name}={value}" for name, value in options.items()]


def prepare_root(root: Path) -> None:
    """Fill the guest's root, unless it already has the packages and wheels that are wanted."""
    wanted, done = "\n".join([*PACKAGES, (ROOT / "requirements.lock").read_text()]), root / "contents"
    if done.exists() and done.read_text() == wanted:
        return
    shutil.rmtree(root, ignore_errors=True)
    root.mkdir(parents=True)
    _unpack_packages(root)
    run([str(ROOT / "tools/fetch-nats"), str(root / "usr/bin"), "arm64"])
    _install_wheels(root)
    # Without bytecode, each process of the guest would compile the standard library again.
    run([sys.executable, "-m", "compileall", "-qq", "-s", str(root), "-p", "/", str(root / f"usr/lib/python{PYTHON}")])
    done.write_text(wanted)


def _unpack_packages(root: Path) -> None:
    run(["apt-get", *apt_options(), "install", "--download-only", "--no-install-recommends", "-y", *PACKAGES])
    for archive in sorted(HOME.glob("cache/archives/*.deb")):
        run(["dpkg-deb", "-x", str(archive), str(root)])
        archive.unlink()
    for path, text in FILES.items():
        (root / path).write_text(text)
    (root / "usr/bin/cc").symlink_to("gcc")


def _install_wheels(root: Path) -> None:
    target = root / f"usr/local/lib/python{PYTHON}/dist-packages"
    platforms = ["manylinux2014_aarch64", *(f"manylinux_2_{minor}_aarch64" for minor in range(17, GLIBC_MINOR + 1))]
    install = [sys.executable, "-m", "pip", "install", "--no-deps", "--target", str(target)]
    tags = [f"--python-version={PYTHON}", *(f"--platform={platform}" for platform in platforms)]
    run([*install, *tags, "-r", str(ROOT / "requirements.lock")])


def install_project() -> Path:
    """Copy the project into the root, with programs for arm64; return its path in the guest.

    This machine's binding and CNI plugin are left out. The guest compiles its own.
    """
    tree = snapshot(HOME / "root/cilia")
    for native in (tree / PLUGIN, *tree.glob("cilia/kernel/datapath/*.so")):
        native.unlink(missing_ok=True)
    build_objects(tree, force=True, machine="aarch64")
    return Path("/cilia")
