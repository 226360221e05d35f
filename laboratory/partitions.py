"""Partitions a local cluster with nftables: drops packets between two parts, one way or both.

All traffic passes through the hub, the network namespace that connects the nodes, so each partition
is an nftables table there. The control plane's components share the hub's address with etcd and
NATS. A component's existing sockets are therefore matched by port, and its later sockets by cgroup.
"""

import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from enum import StrEnum
from itertools import count
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.processes import GATEWAY_PORTS
from cilia.cli.localcluster.procfs import tcp_ports
from cilia.cli.localcluster.underlay import trunk_to
from cilia.runtime.errors import Failure
from laboratory.ownership import record_as_owned

PORTS: Final = {"nats": 4222, "etcd": 2379}
CONTROL_GROUPS: Final = Path("/sys/fs/cgroup")
_numbers = count(1)

Chains = Mapping[str, Sequence[str]]
"""Hook -> matches of the packets that are dropped there."""


class Way(StrEnum):
    """The directions in which a partition drops packets."""

    BOTH = "both ways"
    THERE = "there"
    BACK = "back"


class Plane(StrEnum):
    """The kind of traffic between two clusters that a partition drops."""

    CONTROL = "control"
    """Traffic between the control planes, by which each reads the other's exported state."""
    READING = "reading"
    """Only the connections by which the first cluster reads the second's exported state."""
    DATA = "data"
    """Traffic between nodes and pods."""
    ALL = "all"


class RulesRefused(Failure):
    """nft failed to apply the rules."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"nft: {reason.strip()}")


@contextmanager
def partition(cluster: LocalCluster, one: str, other: str, way: Way = Way.BOTH, *, only: str = "") -> Iterator[None]:
    """Drop packets from ``one`` to ``other`` (THERE), the reverse (BACK) or both, in the block.

    Args:
        one: A node, an agent such as ``agent/node1``, or a component such as ``service/policy-1``.
            A component that restarts during the block escapes the partition.
        other: Another node if ``one`` is a node; otherwise ``nats`` or ``etcd``.
        only: An nft match, such as ``udp dport 53``, that limits a partition between nodes.

    Raises:
        RulesRefused: nft or the kernel rejected the rules.
    """
    kind, _, name = one.partition("/")
    if not name:
        with _dropped(cluster, "bridge", way, *_between_nodes(one, other, only)):
            yield
    elif kind == "agent":
        with _dropped(cluster, "inet", way, *_from_node(cluster.host(name).ipv4, PORTS[other])):
            yield
    else:
        pid = cluster.process(one).pid
        group = f"cilia-{cluster.layout.name}-{next(_numbers)}"
        with (
            _control_group(group, pid) as path,
            _dropped(cluster, "inet", way, *_from_process(path, tcp_ports(pid), PORTS[other])),
        ):
            yield


@contextmanager
def cut(one: LocalCluster, other: LocalCluster, plane: Plane, way: Way = Way.BOTH) -> Iterator[None]:
    """Drop packets between two clusters of one underlay in the block. THERE is towards ``other``.

    Raises:
        RulesRefused: nft or the kernel rejected the rules.
    """
    leaving, coming = (f'{side} "{trunk_to(other.layout)}"' for side in ("oifname", "iifname"))
    there, back = dict[str, list[str]](), dict[str, list[str]]()
    if plane is Plane.READING:
        ports = ", ".join(map(str, (PORTS["etcd"], *GATEWAY_PORTS)))
        there["output"] = [f"{leaving} tcp dport {{ {ports} }}"]
        back["input"] = [f"{coming} tcp sport {{ {ports} }}"]
    if plane in (Plane.CONTROL, Plane.ALL):
        there["output"], back["input"] = [leaving], [coming]
    if plane in (Plane.DATA, Plane.ALL):
        there["forward"], back["forward"] = [leaving], [coming]
    with _dropped(one, "bridge", way, there, back):
        yield


def _between_nodes(one: str, other: str, only: str) -> tuple[Chains, Chains]:
    there, back = (f'iifname "to-{a}" oifname "to-{b}" {only}' for a, b in ((one, other), (other, one)))
    return {"forward": [there]}, {"forward": [back]}


def _from_node(address: str, port: int) -> tuple[Chains, Chains]:
    return (
        {"input": [f"ip saddr {address} tcp dport {port}"]},
        {"output": [f"ip daddr {address} tcp sport {port}"]},
    )


def _from_process(group: str, ports: Sequence[int], port: int) -> tuple[Chains, Chains]:
    later, known = f'socket cgroupv2 level 1 "{group}"', ", ".join(map(str, ports or (0,)))
    return (
        {"output": [f"{later} tcp dport {port}", f"tcp sport {{ {known} }} tcp dport {port}"]},
        {"input": [f"{later} tcp sport {port}", f"tcp dport {{ {known} }} tcp sport {port}"]},
    )


@contextmanager
def _dropped(cluster: LocalCluster, family: str, way: Way, there: Chains, back: Chains) -> Iterator[None]:
    """Install an nftables table of drop rules during the block."""
    table = f"{family} partition{next(_numbers)}"
    chosen = [chains for chains, other in ((there, Way.BACK), (back, Way.THERE)) if way is not other]
    lines = [f"add table {table}"]
    for number, (hook, matches) in enumerate((hook, chains[hook]) for chains in chosen for hook in chains):
        lines.append(f"add chain {table} c{number} {{ type filter hook {hook} priority 0; }}")
        lines += [f"add rule {table} c{number} {match} drop" for match in matches]
    _nft(cluster, lines)
    try:
        yield
    finally:
        _nft(cluster, [f"delete table {table}"])


@contextmanager
def _control_group(name: str, pid: int) -> Iterator[str]:
    """Move a process to a new cgroup during the block, and yield the cgroup's path for nft."""
    root = _unified_root()
    directory = root / name
    record_as_owned(name)
    directory.mkdir()
    try:
        (directory / "cgroup.procs").write_text(str(pid))
        yield str(directory.relative_to(CONTROL_GROUPS))
    finally:
        for left in (directory / "cgroup.procs").read_text().split():
            (root / "cgroup.procs").write_text(left)
        directory.rmdir()


def _unified_root() -> Path:
    """Return the mount point of cgroup v2, in the unified or the hybrid layout."""
    beside = CONTROL_GROUPS / "unified"
    return beside if beside.exists() else CONTROL_GROUPS


def _nft(cluster: LocalCluster, lines: Sequence[str]) -> None:
    # not by ``ip netns exec``, which hides the control groups
    command = ["nsenter", f"--net={netns_path(cluster.layout.hub)}", "nft", "-f", "-"]
    run = subprocess.run(command, input="\n".join(lines) + "\n", text=True, capture_output=True, check=False)
    if run.returncode:
        raise RulesRefused(run.stderr)
