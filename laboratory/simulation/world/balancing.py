"""Checks that the simulated nodes' BPF maps contain the expected Services and backends.

The expected state comes from the simulation's model, so the check does not rely on the agent's
code.
"""

from collections.abc import Iterator, Mapping

import msgspec

from cilia.abi import maps
from cilia.abi.enums import FrontendFlag
from cilia.abi.structs import Frontend, FrontendKey, SlotKey
from cilia.contracts.keys import Keys
from cilia.contracts.service_objects import ServiceObject, ServiceSpec
from cilia.contracts.tables import Endpoint
from laboratory.simulation.cluster import CLUSTER, Cluster
from laboratory.simulation.kernel.node import MemoryNode
from laboratory.simulation.world.model import Exposure, Model
from services.agent.base.address import ip_text, unpack_ip

KEYS = Keys(CLUSTER)
Served = tuple[int, list[str], list[str]]
"""A frontend's port, the backends for new flows, and the backends that keep existing flows."""


def unacknowledged(cluster: Cluster, model: Model) -> Iterator[str]:
    """Describe each Service that a node has not updated, although the change was acknowledged."""
    for node in sorted(cluster.nodes.keys() - model.removed):
        frontends = _frontends(cluster.nodes[node])
        held = dict(Exposure.at(key.port, is_local=bool(each.flags & FrontendFlag.LOCAL)) for key, each in frontends)
        for name, register in model.services.items():
            if held.get(name) not in register.in_force():
                yield f"{node} has service {name} as {held.get(name)}, not as one of {register.in_force()}"


def service_differences(
    cluster: Cluster, model: Model, values: Mapping[str, bytes], rows: list[Endpoint]
) -> Iterator[str]:
    """Describe how the Services in etcd differ from the requests, and the maps from etcd."""
    stored = {name: _stored(values, name) for name in model.services}
    for name, register in model.services.items():
        if stored[name] not in register.stored():
            yield f"service {name} is {stored[name]}, though one of {register.stored()} was stored last"
    labels = {row: values.get(KEYS.identity(row.identity), b"").decode() for row in rows}
    addresses = set()
    for name, node in cluster.nodes.items():
        if not cluster.processes[name].is_held:
            wanted = sorted(_wanted(service, each, name, labels) for service, each in stored.items() if each)
            if (held := sorted(_held(node))) != wanted:
                yield f"{name} has the services {held} in place of {wanted}"
            guarded = {key.address for key, _ in node.objects.map(maps.FRONTENDS).items() if not key.port}
            if guarded != {key.address for key, _ in _frontends(node)}:
                yield f"{name} guards the unused ports of other addresses than its ClusterIPs"
            addresses |= {(key.address, key.port) for key, _ in _frontends(node)}
    if any(len(set(column)) < len(addresses) for column in zip(*addresses, strict=True)):
        yield "services share a ClusterIP, or nodes differ about one"


def _frontends(node: MemoryNode) -> list[tuple[FrontendKey, Frontend]]:
    """Return a node's frontends without the entries of port 0, which guard unused ports."""
    return [(key, value) for key, value in node.objects.map(maps.FRONTENDS).items() if key.port]


def _stored(values: Mapping[str, bytes], name: str) -> Exposure | None:
    if (value := values.get(f"{KEYS.services}Service/default/{name}")) is None:
        return None
    spec = msgspec.json.decode(value, type=ServiceObject).spec
    assert isinstance(spec, ServiceSpec)
    return Exposure(spec.selector["app"], spec.balancing.internal_local)


def _wanted(name: str, service: Exposure, node: str, labels: Mapping[Endpoint, str]) -> Served:
    pods = [row for row, its in labels.items() if f"app={service.app}" in its]
    eligible = [row for row in pods if row.node == node or not service.is_local]
    return service.port(name), sorted(row.ipv4 for row in eligible), sorted(row.ipv4 for row in pods)


def _held(node: MemoryNode) -> Iterator[Served]:
    """Yield the backends of each frontend. Orphaned map entries are yielded under port 0."""
    slots = {key: ip_text(unpack_ip(slot.address)) for key, slot in node.objects.map(maps.SLOTS).items()}
    backends = {key: ip_text(unpack_ip(key.address)) for key, _ in node.objects.map(maps.BACKENDS).items()}
    for key, to in _frontends(node):
        eligible = [slots.pop(SlotKey(to.service, index, to.set), "nothing") for index in range(to.count_)]
        kept = [backends.pop(each) for each in list(backends) if each.service == to.service]
        yield key.port, sorted(eligible), sorted(kept)
    if slots or backends:
        yield 0, sorted(slots.values()), sorted(backends.values())
