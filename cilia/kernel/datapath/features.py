"""Probes the kernel for the features that the data plane needs, and mounts the BPF file system."""

import os
from functools import cache
from itertools import takewhile
from pathlib import Path

from cilia.kernel.datapath.descriptor import check_errno, lib
from cilia.kernel.datapath.errors import DatapathError, describe_errno
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadOptions, load, read_map_names

BPFFS = Path("/sys/fs/bpf")
BTF = Path("/sys/kernel/btf/vmlinux")
KFUNC_MIN_VERSION = (6, 2)
"""First upstream version with the kfuncs that let BPF programs read ``struct sk_buff``."""


def mount_points(kind: bytes) -> list[Path]:
    """Return the mount points of one file system type.

    The mount table is parsed as bytes, because any user can create a FUSE mount whose path is not
    valid UTF-8.
    """
    mounts = (line.split(b" ") for line in Path("/proc/self/mounts").read_bytes().split(b"\n") if line)
    kinds = {target: found for _, target, found, *_ in mounts}  # the last mount covers the others
    return [Path(os.fsdecode(target)) for target, found in kinds.items() if found == kind]


def is_bpffs(path: Path) -> bool:
    """Return True if a BPF file system is mounted at ``path``."""
    return path in mount_points(b"bpf")


def ensure_bpffs(path: Path = BPFFS) -> None:
    """Mount a BPF file system at ``path`` unless one is there.

    Raises:
        KernelError: EPERM without CAP_SYS_ADMIN.
    """
    if is_bpffs(path):
        return
    path.mkdir(parents=True, exist_ok=True)
    check_errno(lib.cilia_mount_bpffs(bytes(path)), f"mount a BPF file system at {path}")


def has_tcx() -> bool:
    """Return True if the kernel supports TCX links (Linux 6.6)."""
    return int(lib.cilia_probe_tcx()) == 0


def kernel_version() -> tuple[int, int]:
    """Return the running kernel's version, such as (6, 12)."""
    major, minor = os.uname().release.split(".")[:2]
    return int(major), int("".join(takewhile(str.isdigit, minor)))


def reads_kernel_context(kernel: tuple[int, int] | None = None, btf: Path = BTF) -> bool:
    """Return True if BPF programs can read ``struct sk_buff`` (``bpf_cast_to_kern_ctx``).

    Args:
        kernel: An upstream version to answer for. By default, the running kernel is probed.
    """
    return btf.exists() and (kernel >= KFUNC_MIN_VERSION if kernel else passes_probe("probe_offload"))


def finds_route_source() -> bool:
    """Return True if a route lookup in BPF can return the route's source address (Linux 6.7)."""
    return passes_probe("probe_route_source")


def reads_ipsec_policies() -> bool:
    """Return True if BPF programs can read the kernel's counters of IPsec policies.

    They cannot without BTF, or before Linux 6.2 with ``lockdown=confidentiality``.
    """
    return BTF.exists() and passes_probe("probe_ipsec", reads_offload=reads_kernel_context())


@cache
def passes_probe(program: str, *, reads_offload: bool = True) -> bool:
    """Return True if the kernel loads a program of bpf/probes.c, and the program returns 1.

    A version number does not show a kernel's features, because distributions backport them.
    """
    file = OBJECTS_DIR / "probes.o"
    try:
        sizes = dict.fromkeys(read_map_names(file), 1)  # shared headers declare large maps
        variables = {"reads_offload": reads_offload, "reads_ipsec": True}
        with load(file, LoadOptions(variables, sizes, programs=frozenset({program}))) as probes:
            return probes.program(program).test_run(bytes(64)).retval == 1
    except DatapathError:
        return False


def missing_features(bpffs: Path = BPFFS) -> tuple[str, ...]:
    """Return a description of each feature that this kernel lacks."""
    missing = []
    if not BTF.exists():
        missing.append(f"BTF: no {BTF} (CONFIG_DEBUG_INFO_BTF)")
    if not is_bpffs(bpffs):
        missing.append(f"BPF file system: not mounted at {bpffs}")
    for feature, probe in (
        ("ring buffer (Linux 5.8)", lib.cilia_probe_ringbuf),
        ("TCX links (Linux 6.6)", lib.cilia_probe_tcx),
    ):
        result = probe()
        if result < 0:
            missing.append(f"{feature}: {describe_errno(-result)}")
    return tuple(missing)
