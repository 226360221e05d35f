"""Builds a kernel image and an initramfs from Debian's packages, for tests in QEMU.

``apt-get download`` checks the package against the archive's signature. The initramfs holds a
static busybox, the kernel modules that the tests need, and tools/kernels/init; everything else
comes from this machine's own root, which the guest sees read-only.
"""

import lzma
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
CACHE: Final = ROOT / "build/kernels"
INIT: Final = Path(__file__).with_name("init")
PACKAGES: Final = {"6.1": "linux-image-amd64", "6.12": "linux-image-6.12-amd64"}
"""Version -> Debian 12's package that depends on the newest kernel of it."""
MODULES: Final = (
    *("virtio_pci", "9pnet_virtio", "9p", "overlay"),  # this machine's root
    *("veth", "vxlan", "cls_bpf", "sch_ingress", "tun", "bridge"),  # the data plane and its tests
    *("tcp_diag", "udp_diag"),  # destroying sockets
    *("wireguard", "xfrm_user"),  # encryption, and IPsec policies on egress gateways
    *("crypto_null", "authenc", "esp4", "xfrm_interface"),  # clients behind IPsec
    *("crc32c_generic", "nft_chain_nat", "nft_nat", "nft_redir"),  # NAT
    *("nft_compat", "xt_comment"),  # the iptables rules that Cilium leaves behind
)
BUSYBOX: Final = Path("/bin/busybox")


class CannotPrepare(Exception):
    """A kernel cannot be downloaded, or this machine lacks a tool."""


@dataclass(frozen=True, slots=True)
class Board:
    """Machine that QEMU emulates."""

    qemu: str
    package: str
    """Debian's package of that program."""
    options: tuple[str, ...]
    console: str
    """The guest's name for the first serial port."""
    results: str
    """The guest's name for the port on which it reports."""
    results_device: str
    """QEMU's device for that port."""


PC: Final = Board(
    qemu="qemu-system-x86_64",
    package="qemu-system-x86",
    options=("-cpu", "qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt"),
    console="ttyS0",
    results="ttyS1",
    results_device="isa-serial,index=1",
)


@dataclass(frozen=True, slots=True)
class Image:
    """The kernel and initramfs that QEMU boots."""

    release: str
    """Release of the kernel, as ``uname -r`` says it."""
    kernel: Path
    initramfs: Path
    board: Board = PC
    root: Path = Path("/")
    """Directory of this machine that the guest has as its root."""
    python: str = sys.executable
    """Python's path in the guest."""


def prepare(version: str) -> Image:
    """Fetch the newest kernel of ``version`` unless it is here, and make its initramfs.

    Raises:
        CannotPrepare: Without network, or without a static busybox.
    """
    image = fetch(PACKAGES[version])
    pack(image, BUSYBOX)
    return image


def fetch(meta_package: str, apt_options: Sequence[str] = ()) -> Image:
    """Fetch the kernel behind ``meta_package`` and its modules, unless they are here."""
    package = kernel_package(meta_package, run(["apt-cache", *apt_options, "depends", meta_package]))
    release = package.removeprefix("linux-image-")
    image = Image(release, CACHE / f"{release}.vmlinuz", CACHE / f"{release}.cpio")
    if not image.kernel.exists() or not _modules(release).exists():
        _unpack(package, image, apt_options)
    return image


def _modules(release: str) -> Path:
    return CACHE / f"{release}.{len(MODULES)}.modules"  # adding a module invalidates the cache


def run(command: list[str], directory: Path | None = None) -> str:
    """Run a tool of this machine and return its output; raises CannotPrepare."""
    try:
        done = subprocess.run(command, check=True, capture_output=True, text=True, cwd=directory)
    except FileNotFoundError as missing:
        raise CannotPrepare(f"{command[0]} is not installed") from missing
    except subprocess.CalledProcessError as refused:
        raise CannotPrepare(f"{' '.join(command)}: {refused.stderr.strip()}") from refused
    return done.stdout


def kernel_package(meta_package: str, dependencies: str) -> str:
    """Return the package of the newest kernel: the one on which ``meta_package`` depends.

    Raises:
        CannotPrepare: apt lists no kernel among the dependencies.
    """
    found = re.search(r"Depends: (linux-image-\S+)", dependencies)
    if not found:
        raise CannotPrepare(f"apt knows no kernel behind {meta_package}; try apt-get update")
    return found[1]


def _unpack(package: str, image: Image, apt_options: Sequence[str]) -> None:
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
        root = Path(scratch)
        run(["apt-get", *apt_options, "download", "-o", "APT::Sandbox::User=root", package], root)
        (archive,) = root.glob("*.deb")
        run(["dpkg-deb", "-x", str(archive), scratch])
        files = {path.name.split(".ko")[0]: path for path in root.glob("lib/modules/**/*.ko*")}
        target = root / "modules"
        target.mkdir()
        for number, (name, data) in enumerate(dependencies_first(MODULES, files).items()):
            (target / f"{number:02}-{name}.ko").write_bytes(data)
        shutil.rmtree(_modules(image.release), ignore_errors=True)
        target.rename(_modules(image.release))
        shutil.copy(root / f"boot/vmlinuz-{image.release}", image.kernel)


def dependencies_first(wanted: Iterable[str], files: Mapping[str, Path]) -> dict[str, bytes]:
    """Return name -> module, uncompressed, dependencies first; one without a file is built in."""
    ordered: dict[str, bytes] = {}

    def visit(name: str) -> None:
        path = files.get(name) or files.get(name.replace("_", "-"))
        if path is None or name in ordered:
            return
        data = lzma.decompress(path.read_bytes()) if path.suffix == ".xz" else path.read_bytes()
        for other in filter(None, (re.findall(rb"\0depends=([^\0]*)\0", data) or [b""])[0].decode().split(",")):
            visit(other)
        ordered[name] = data

    for name in wanted:
        visit(name)
    return ordered


def pack(image: Image, busybox: Path) -> None:
    """Write the initramfs of an image, with a static ``busybox`` for the guest's processor."""
    if not BUSYBOX.exists() or "dynamically" in run(["file", "-L", str(BUSYBOX)]):
        raise CannotPrepare("a static busybox is needed: apt-get install busybox-static")
    with tempfile.TemporaryDirectory(dir=CACHE) as scratch:
        root = Path(scratch)
        shutil.copytree(_modules(image.release), root / "modules")
        shutil.copy(busybox, root / "busybox")
        shutil.copy(INIT, root / "init")
        names = "\n".join(str(path.relative_to(root)) for path in sorted(root.rglob("*")))
        with image.initramfs.open("wb") as out:
            command = [str(BUSYBOX), "cpio", "-o", "-H", "newc"]
            subprocess.run(command, input=names.encode(), stdout=out, stderr=subprocess.DEVNULL, cwd=root, check=True)
