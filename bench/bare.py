"""A baseline for benchmarks: BPF programs that only forward between two pods over Cilia's tunnel.

The programs (bpf/tests/bare.c) are attached in front of Cilia's, at the same hooks. The cost that
remains per packet is the kernel's own.
"""

import socket
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final, NamedTuple

from bench.ours import Ours
from bench.programs import compiled
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.pod import Pod
from cilia.kernel.datapath.links import BEFORE_ALL, AttachType, Link
from cilia.kernel.datapath.objects import LoadOptions, load
from cilia.kernel.datapath.programs import Program
from cilia.runtime.net.netns import inside
from services.agent.base.datapath.loader.devices import VXLAN

UPLINK: Final = "eth0"


class Hook(NamedTuple):
    """A program, and where to attach it."""

    namespace: Path
    program: Program
    side: AttachType
    ifindex: int


@contextmanager
def bare_programs(ours: Ours) -> Iterator[Callable[[], AbstractContextManager[None]]]:
    """Load the programs for both nodes, and yield a context manager function that attaches them."""
    with ExitStack() as stack:
        file = stack.enter_context(compiled("bare"))
        pairs = (ours.client, ours.remote), (ours.remote, ours.client)
        hooks = [hook for pod, peer in pairs for hook in _hooks(ours, pod, peer, file, stack)]
        yield lambda: _attached(hooks)


def _hooks(ours: Ours, pod: Pod, peer: Pod, file: Path, stack: ExitStack) -> list[Hook]:
    namespace = netns_path(ours.cluster.layout.namespace(pod.node))
    with inside(namespace):
        vxlan, uplink = socket.if_nametoindex(VXLAN), socket.if_nametoindex(UPLINK)
    (other,) = (node for node in ours.cluster.state.nodes if node.name == peer.node)
    variables: dict[str, int | bytes] = {
        "overlay_ifindex": vxlan,
        "peer_node": int(IPv4Address(other.ipv4)),
        "pod_ifindex": pod.endpoint.ifindex,
        "pod_mac": bytes.fromhex(pod.endpoint.mac.replace(":", "")),
    }
    objects = stack.enter_context(load(file, LoadOptions(variables=variables)))
    places = (
        ("from_pod", AttachType.TCX_INGRESS, pod.endpoint.ifindex),
        ("from_overlay", AttachType.TCX_INGRESS, vxlan),
        ("pass", AttachType.TCX_EGRESS, vxlan),
        ("pass", AttachType.TCX_INGRESS, uplink),
        ("pass", AttachType.TCX_EGRESS, uplink),
    )
    return [Hook(namespace, objects.program(name), side, ifindex) for name, side, ifindex in places]


@contextmanager
def _attached(hooks: list[Hook]) -> Iterator[None]:
    with ExitStack() as stack:
        for hook in hooks:
            with inside(hook.namespace):
                stack.callback(Link.attach(hook.program, hook.side, hook.ifindex, BEFORE_ALL).close)
        yield
