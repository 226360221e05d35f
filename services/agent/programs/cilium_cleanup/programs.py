"""Finds the attached BPF programs and pinned objects that Cilium left on the node.

Cilium uses pinned BPF links if the kernel supports them. On other kernels, and after an upgrade
from an old Cilium version, its programs are attached without links. Those programs are recognised
by name.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from cilia.kernel.datapath import attachments
from cilia.kernel.datapath.links import AttachType, Link
from cilia.runtime.netlink import tc
from cilia.runtime.netlink.rtnetlink import RtNetlink, attribute, attributes
from services.agent.base.datapath.netlink.queries import read_links
from services.agent.programs.cilium_cleanup.leftover import Leftover
from services.agent.programs.cilium_cleanup.network import is_cilium_device

_PREFIX: Final = "cil_"
_BIND_HOOKS: Final = (8, 9, 12, 13)
"""BPF_CGROUP_INET{4,6}_BIND and _POST_BIND, which Cilia does not use."""
_CGROUP_HOOKS: Final = (*_BIND_HOOKS, *(hook for hook in AttachType if hook.name.startswith("CGROUP")))


def find_programs(netlink: RtNetlink, bpffs: Path, cgroup: Path) -> Iterator[Leftover]:
    """Yield the pinned links, and the other programs on the cgroup and the host's devices."""
    linked = {0}
    for pin in sorted(filter(Path.is_file, (bpffs / "cilium").rglob("*"))):
        if program := attachments.linked_program(pin):
            linked.add(program)
            yield Leftover("BPF link", str(pin.relative_to(bpffs)), partial(_detach_link, pin))
    attached = [*_find_on_cgroup(cgroup)]
    for index, link in read_links(netlink).items():
        if not is_cilium_device(link):
            attached += _find_on_device(index, link.name)
            yield from _find_filters(netlink, index, link.name)
    for program, found in attached:
        if program not in linked and (name := attachments.program_name(program)).startswith(_PREFIX):
            yield found._replace(name=f"{name} on {found.name}")


def find_pins(bpffs: Path) -> Iterator[Leftover]:
    """Yield the pinned maps, and Cilium's own directory."""
    for pin in sorted(bpffs.glob("tc/globals/cilium_*")):
        yield Leftover("pin", str(pin.relative_to(bpffs)), pin.unlink)
    if (bpffs / "cilium").is_dir():
        yield Leftover("pin", "cilium/", partial(shutil.rmtree, bpffs / "cilium"))


def _detach_link(pin: Path) -> None:
    """Detach explicitly: unpinning alone takes effect later, or never if a process has the link."""
    with Link.open_pinned(pin) as link:
        link.detach()
    pin.unlink()


@contextmanager
def _open_directory(directory: Path) -> Iterator[int]:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _find_on_cgroup(cgroup: Path) -> Iterator[tuple[int, Leftover]]:
    def detach(program: int, hook: int) -> None:
        with _open_directory(cgroup) as target:
            attachments.detach_program(program, target, hook)

    with _open_directory(cgroup) as target:
        for hook in _CGROUP_HOOKS:
            for program in attachments.attached_programs(target, hook):
                yield program, Leftover("cgroup program", "the root cgroup", partial(detach, program, hook))


def _find_on_device(index: int, name: str) -> Iterator[tuple[int, Leftover]]:
    for mode in attachments.XDP_MODES:
        detach = partial(attachments.detach_xdp, index, mode)
        yield attachments.xdp_program(index, mode), Leftover("XDP program", name, detach)
    for hook in (AttachType.TCX_INGRESS, AttachType.TCX_EGRESS):
        for program in attachments.attached_programs(index, hook):
            yield program, Leftover("TCX program", name, partial(attachments.detach_program, program, index, hook))


def _find_filters(netlink: RtNetlink, index: int, device: str) -> Iterator[Leftover]:
    for side in tc.Side:
        for payload in netlink.dump(tc.RTM_GETTFILTER, tc.TCMSG.pack(0, index, 0, side, 0)):
            given = attributes(payload[tc.TCMSG.size :])
            options = attributes(given.get(tc.TCA_OPTIONS, b"")) if given.get(tc.TCA_KIND) == b"bpf\0" else {}
            name = options.get(tc.TCA_BPF_NAME, b"").rstrip(b"\0").decode(errors="replace")
            if name.startswith(_PREFIX):
                request = payload[: tc.TCMSG.size] + attribute(tc.TCA_KIND, b"bpf\0")
                remove = partial(netlink.call, tc.RTM_DELTFILTER, 0, request)
                yield Leftover("tc filter", f"{name} on {device} {side.name.lower()}", remove)
