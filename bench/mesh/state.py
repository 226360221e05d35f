"""Creates state files and pod links for simulated nodes, so that their agents start with pods."""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from bench.scale.population import SimulatedPod
from bench.scale.rows import address_of, block_of
from cilia.contracts.ids import EndpointId, Incarnation
from cilia.runtime.net.netns import netns_cookie
from laboratory.simulation.kernel.devices import MTU_BYTES
from laboratory.simulation.kernel.node import MemoryNode
from services.agent.core.endpoint.records import PodRecords
from services.agent.core.endpoint.stages import desired_link
from services.agent.core.endpoint.store import Pod
from services.agent.core.node.registration import MEMBERSHIP_FILE, SavedRegistration, write_membership

NETNS: Final = Path("/proc/self/ns/net")


def record_of(pod: SimulatedPod) -> Pod:
    """Return the record of a pod that has no link yet."""
    return Pod(
        id=pod.id,
        namespace=pod.namespace,
        name=pod.name,
        netns=str(NETNS),
        netns_cookie=netns_cookie(NETNS),
        interface="eth0",
        host_interface=f"lxc{pod.id}",
        mac=f"02:00:00:00:{pod.id >> 8:02x}:{pod.id & 255:02x}",
        ipv4=address_of(pod),
        gateway=address_of(pod._replace(id=EndpointId(0))),
        labels=tuple(sorted(map(str, pod.labels))),
        identity=pod.identity,
    )


def write_state(
    directory: Path, kernel: MemoryNode, node: int, incarnation: Incarnation, pods: Iterable[SimulatedPod]
) -> None:
    """Write the state that a previous agent would leave. The maps stay empty, as after a reboot."""
    records = PodRecords(directory / "endpoints")
    for pod in map(record_of, pods):
        ifindex = kernel.devices.links.connect(desired_link(pod, MTU_BYTES))
        records.save(replace(pod, ifindex=ifindex))
    write_membership(directory / MEMBERSHIP_FILE, SavedRegistration(incarnation, (block_of(node),)))
