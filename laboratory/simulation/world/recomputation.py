"""Checks that a simulation has converged: recomputes the expected maps from etcd, and compares."""

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Address, IPv4Network

import msgspec

from cilia.abi import maps
from cilia.contracts.encryption import Phase, Plan
from cilia.contracts.ids import Identity
from cilia.contracts.keys import Keys
from cilia.contracts.shared_sets import REFERENCE_KEYS
from cilia.contracts.tables import Endpoint, Node, PolicyEntry, PolicyKey, PolicyObject
from cilia.model.policy.engine.options import Options
from laboratory.simulation.cluster import CLUSTER, Cluster
from laboratory.simulation.world.balancing import service_differences
from laboratory.simulation.world.model import Model
from services.agent.base.address import ip_text, unpack_ip
from services.agent.core.policy.maps import PolicyMaps
from services.policy.resolution.events import read_event
from services.policy.resolution.parse_cache import ParseCache
from services.policy.resolution.resolver import EngineResolver

Resolved = Mapping[Identity, Mapping[PolicyKey, PolicyEntry]]
KEYS = Keys(CLUSTER)


def resolve(keys: Keys, values: Mapping[str, bytes]) -> Resolved:
    """Resolve all policies from scratch, using only etcd's contents."""
    events = [read_event(keys, key, value) for key, value in values.items()]
    resolver = EngineResolver(ParseCache(), Options(dual_stack=True))
    resolver.load([event for event in events if event is not None])
    return {
        Identity(int(shard)): {key.key: entry for key, entry in rows.items()} for shard, rows in resolver.rows.items()
    }


def differences(cluster: Cluster, model: Model) -> Iterator[str]:
    """Describe each difference between the nodes' maps, etcd and the users' requests."""
    values = cluster.keys()
    rows = [
        msgspec.json.decode(value, type=Endpoint) for key, value in values.items() if key.startswith(KEYS.endpoints)
    ]
    yield from _policies(values, model)
    yield from _pods(rows, model, _blocks(values))
    yield from _shared_addresses(cluster)
    yield from _encryption(cluster, values)
    yield from service_differences(cluster, model, values, rows)
    resolved = resolve(KEYS, values)
    for name, node in cluster.nodes.items():
        if cluster.processes[name].is_held:
            continue  # a frozen agent receives and acknowledges nothing
        if any(node.objects.map(maps.HOLDS).items()) and not any(each.is_held for each in cluster.processes.values()):
            yield f"{name} holds back traffic"
        own = {row.ipv4: row for row in rows if row.node == name}
        held = {ip_text(unpack_ip(key.address)): entry for key, entry in node.objects.map(maps.ENDPOINTS).items()}
        yield from (f"{name} has no {address} of etcd's" for address in own.keys() - held.keys())
        yield from (f"{name} has {address}, unknown to etcd" for address in held.keys() - own.keys())
        policy = PolicyMaps(node.objects.loaded)
        for address in own.keys() & held.keys():
            entry, row = held[address], own[address]
            if (entry.id, entry.identity) != (row.id, row.identity):
                yield f"{name} has {address} as {entry.identity}, etcd as {row.identity}"
            elif _comparable(policy.read_entries(entry.policy_slot)) != _comparable(resolved.get(row.identity, {})):
                yield f"{name} has another policy for {address} than follows from etcd"


def _comparable(entries: Mapping[PolicyKey, PolicyEntry]) -> dict[PolicyKey, PolicyEntry | int]:
    """Reduce each reference to a shared set to its number, because each node picks its slot."""
    return {key: entry.cookie if key in REFERENCE_KEYS else entry for key, entry in entries.items()}


def _encryption(cluster: Cluster, values: Mapping[str, bytes]) -> Iterator[str]:
    """Find nodes whose encryption differs from the target in etcd, which status reports."""
    if (value := values.get(KEYS.encryption)) is not None:
        phase = msgspec.json.decode(value, type=Plan).target.phase
        for name, node in cluster.nodes.items():
            if node.devices.own.encryption.is_strict != phase.includes(Phase.STRICT):
                yield f"encryption is {phase} in etcd, but not on {name}"


def _shared_addresses(cluster: Cluster) -> Iterator[str]:
    """Find addresses that pods of several nodes have."""
    found: dict[str, str] = {}
    for name, node in cluster.nodes.items():
        for key, _ in node.objects.map(maps.ENDPOINTS).items():
            address = ip_text(unpack_ip(key.address))
            if address in found:
                yield f"{address} is a pod's of {found[address]} and one's of {name}"
            found[address] = name


def _policies(values: Mapping[str, bytes], model: Model) -> Iterator[str]:
    """Compare the policies in etcd with the requests and their responses."""
    prefix = f"{KEYS.policies}CiliumNetworkPolicy/default/"
    for name, register in model.policies.items():
        value = values.get(prefix + name)
        stored = (
            None
            if value is None
            else msgspec.json.decode(msgspec.json.decode(value, type=PolicyObject).document)["specs"]
        )
        if stored not in [rule and rule.specs() for rule in register.stored()]:
            yield f"policy {name} is {stored}, though one of {register.stored()} was stored last"


def _blocks(values: Mapping[str, bytes]) -> dict[IPv4Network, str]:
    """Return the node of each block of addresses."""
    nodes = [msgspec.json.decode(value, type=Node) for key, value in values.items() if key.startswith(KEYS.nodes)]
    return {IPv4Network(cidr): node.name for node in nodes for cidr in node.pod_cidrs}


def _pods(rows: list[Endpoint], model: Model, blocks: Mapping[IPv4Network, str]) -> Iterator[str]:
    """Compare the endpoints in etcd with the requested pods, and find duplicate addresses.

    A pod whose address was reassigned to another node needs no row.
    """
    addresses = [row.ipv4 for row in rows]
    yield from (f"{address} is there twice" for address in sorted({a for a in addresses if addresses.count(a) > 1}))
    stored = {row.name: row for row in rows}
    for name, pod in model.pods.items():
        row = stored.pop(name, None)
        if not pod.address or pod.is_going:
            continue
        is_taken = any(node != pod.node and IPv4Address(pod.address) in block for block, node in blocks.items())
        if (row is None and not (is_taken or pod.is_lost)) or (row and (row.node, row.ipv4) != (pod.node, pod.address)):
            yield f"pod {name} of {pod.node} has no row with {pod.address}"
    yield from (f"pod {name} has a row, though it is gone" for name in stored)
