"""Entry point that removes Cilium's leftovers from this node.

It takes a CleanupRequest as JSON, and prints the outcome for each leftover as JSON.
"""

import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from cilia.contracts.migration import CleanupItem, CleanupRequest, Outcome
from cilia.kernel.datapath.errors import DatapathError
from cilia.runtime.netlink.rtnetlink import RtNetlink
from services.agent.programs.cilium_cleanup import iptables, network, programs
from services.agent.programs.cilium_cleanup.cni import find_configurations
from services.agent.programs.cilium_cleanup.leftover import Leftover


def clean(request: CleanupRequest, netlink: RtNetlink) -> Iterator[CleanupItem]:
    """Remove each item, and continue after a failure.

    Pods' devices go before the programs, so that no pod is ever connected without its policy.
    """
    bpffs, has_failed = Path(request.bpffs), False
    before: dict[str, Callable[[], Iterable[Leftover]]] = {
        "CNI files": partial(find_configurations, Path(request.cni_directory)),
        **{name: partial(iptables.find_chains, name) for name in iptables.PROGRAMS},
        "routing": partial(network.find_routing, netlink, request.pod_networks),
    }
    in_order: dict[str, Callable[[], Iterable[Leftover]]] = {
        "devices": partial(network.find_devices, netlink),
        "programs": partial(programs.find_programs, netlink, bpffs, Path(request.cgroup)),
        # Unpinning empties the tail call maps. An attached program would then drop all packets.
        "pins": partial(programs.find_pins, bpffs),
    }
    for step, find in before.items():
        yield from _run_step(step, find, is_dry_run=request.is_dry_run)
    for step, find in in_order.items():
        if has_failed:
            yield CleanupItem(Outcome.KEPT, "step", step, "the previous step failed")
            continue
        items = _run_step(step, find, is_dry_run=request.is_dry_run)
        has_failed = any(each.outcome is Outcome.FAILED for each in items)
        yield from items


def _run_step(step: str, find: Callable[[], Iterable[Leftover]], *, is_dry_run: bool) -> list[CleanupItem]:
    try:
        found = list(find())
    except (OSError, DatapathError) as error:
        return [CleanupItem(Outcome.FAILED, "step", step, str(error))]
    return [_remove(each, is_dry_run=is_dry_run) for each in found]


def _remove(found: Leftover, *, is_dry_run: bool) -> CleanupItem:
    if found.remove is None:
        return CleanupItem(Outcome.KEPT, found.kind, found.name, found.reason)
    if is_dry_run:
        return CleanupItem(Outcome.FOUND, found.kind, found.name)
    try:
        found.remove()
    except (OSError, DatapathError) as error:
        return CleanupItem(Outcome.FAILED, found.kind, found.name, str(error))
    return CleanupItem(Outcome.REMOVED, found.kind, found.name)


def main() -> None:
    """Run the request in the first argument."""
    request = msgspec.json.decode(sys.argv[1], type=CleanupRequest)
    if obstacle := find_obstacle(request):
        sys.exit(f"nothing was removed: {obstacle}")
    with RtNetlink() as netlink:
        sys.stdout.buffer.write(msgspec.json.encode(list(clean(request, netlink))) + b"\n")


def find_obstacle(request: CleanupRequest) -> str:
    """Return why the cleanup must not start, or an empty string."""
    for flag, path, wanted in (("--bpffs", request.bpffs, "bpf"), ("--cgroup", request.cgroup, "cgroup2")):
        if _file_system(Path(path)) != wanted:
            return f"{flag} {path} is not on a file system of the type {wanted}; 'findmnt -t {wanted}' lists them"
    if not Path(request.cni_directory).is_dir():
        return f"--cni-directory {request.cni_directory} is not a directory"
    agent = "" if request.is_dry_run else _find_agent()
    return agent and f"Cilium's agent is running ({agent}); stop it first"


def _file_system(path: Path) -> str:
    if not path.is_dir():
        return ""
    device = path.stat().st_dev
    for line in Path("/proc/self/mountinfo").read_text(errors="replace").splitlines():
        if line.split()[2] == f"{os.major(device)}:{os.minor(device)}":
            return line.partition(" - ")[2].split()[0]
    return ""


def _find_agent() -> str:
    """Find an agent in this network namespace. Its PID file would outlive a crash."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            if (process / "comm").read_bytes() == b"cilium-agent\n" and (process / "ns/net").samefile(
                "/proc/self/ns/net"
            ):
                return f"process {process.name}"
    # The socket is also visible from another PID namespace.
    return "its API socket is open" if b"/cilium.sock\n" in Path("/proc/self/net/unix").read_bytes() else ""


if __name__ == "__main__":
    main()
