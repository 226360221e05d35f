"""Lists and detaches programs that other software has attached to cgroups and devices."""

import errno
from pathlib import Path
from typing import Final

from cilia.kernel.datapath.descriptor import check_errno, ffi, lib
from cilia.kernel.datapath.links import Link
from cilia.kernel.datapath.programs import Program

XDP_MODES: Final = (1 << 1, 1 << 2)
"""XDP_FLAGS_SKB_MODE and XDP_FLAGS_DRV_MODE."""
_MAX_PROGRAMS: Final = 64
"""BPF_CGROUP_MAX_PROGS and BPF_MPROG_MAX."""


def program_name(program_id: int) -> str:
    """Return the first 15 characters of a program's name."""
    info = ffi.new("struct cilia_program_info *")
    with Program.open_by_id(program_id, "") as program:
        check_errno(lib.cilia_program_info(program.fileno(), info), f"get info of program {program_id}")
    return str(ffi.string(info.name).decode())


def linked_program(pin: Path) -> int:
    """Return the ID of a pinned link's program, or 0 if the pin is a map or a program."""
    with Link.open_pinned(pin) as link:
        is_link = "link_id:" in Path(f"/proc/self/fdinfo/{link.fileno()}").read_text()
        return link.info().program_id if is_link else 0


def attached_programs(target: int, hook: int) -> list[int]:
    """Return the IDs of the programs at a hook; none if the kernel lacks the hook.

    Args:
        target: Descriptor of a cgroup, or for TCX the index of a device.
        hook: A value of ``enum bpf_attach_type``.
    """
    ids, count = ffi.new("uint32_t[]", _MAX_PROGRAMS), ffi.new("uint32_t *", _MAX_PROGRAMS)
    result = lib.bpf_prog_query(target, hook, 0, ffi.NULL, ids, count)
    if result in (-errno.EINVAL, -errno.ENOENT, -errno.ENODEV):
        return []
    check_errno(result, f"list the programs at hook {hook}")
    return list(ids[0 : count[0]])


def detach_program(program_id: int, target: int, hook: int) -> None:
    """Detach a program that was attached without a link."""
    with Program.open_by_id(program_id, "") as program:
        check_errno(lib.bpf_prog_detach2(program.fileno(), target, hook), f"detach program {program_id}")


def xdp_program(ifindex: int, mode: int) -> int:
    """Return the ID of a device's XDP program in one mode, or 0."""
    found = ffi.new("uint32_t *")
    check_errno(lib.bpf_xdp_query_id(ifindex, mode, found), f"query the XDP program of device {ifindex}")
    return int(found[0])


def detach_xdp(ifindex: int, mode: int) -> None:
    """Detach an XDP program that was attached without a link."""
    check_errno(lib.bpf_xdp_detach(ifindex, mode, ffi.NULL), f"detach the XDP program of device {ifindex}")
