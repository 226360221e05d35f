"""Checks that the nodes' BPF maps converge to exactly the state computed from etcd."""

import asyncio
import time
from base64 import b64decode
from collections.abc import Mapping
from ipaddress import ip_address, ip_network
from typing import NamedTuple, TypeVar

import msgspec

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.contracts import labels
from cilia.contracts.agent import EndpointPolicy, EndpointReference, LocalEndpoints, MapContents, MapQuery
from cilia.contracts.identities import PREFIX_SCOPE, Numbering, Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.keys import Keys
from cilia.contracts.mesh import Remote, cluster_of
from cilia.contracts.messages import Empty
from cilia.contracts.shared_sets import REFERENCE_KEYS
from cilia.contracts.tables import Endpoint, Node, PolicyEntry, PolicyKey
from cilia.model.policy.engine.options import Options
from cilia.runtime.errors import Failure, Unavailable
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE, KEY
from cilia.store.kvstore import Record
from services.agent.core.ipcache.closed_blocks import CLOSED
from services.agent.core.policy.peers import distinguished_peers
from services.policy.resolution.events import read_event
from services.policy.resolution.parse_cache import ParseCache
from services.policy.resolution.resolver import EngineResolver

CONVERGENCE_SECONDS = 60.0

K = TypeVar("K")
Resolved = Mapping[Identity, Mapping[PolicyKey, PolicyEntry]]


class Abroad(NamedTuple):
    """Entries of the ipcache that remote clusters give: address or prefix -> identity, tunnel."""

    places: dict[str, tuple[int, str]]
    pods: dict[str, tuple[int, str]]


def etcdctl(cluster: LocalCluster) -> tuple[str, ...]:
    """Return the command that speaks to a cluster's etcd as its root."""
    credentials, flags = cluster.layout.credentials / "keeper", tuple[str, ...]()
    if cluster.state.credentials:
        files = {"cacert": CA_FILE, "cert": CERTIFICATE, "key": KEY}
        flags = tuple(f"--{flag}={credentials / name}" for flag, name in files.items())
    entered = ("nsenter", f"--net={netns_path(cluster.layout.hub)}", "env", "ETCDCTL_API=3")
    return (*entered, "etcdctl", f"--endpoints={cluster.layout.etcd}", *flags)


async def read_etcd(cluster: LocalCluster, prefix: str = "") -> list[Record]:
    """Return all that the cluster has in etcd, below its root or another prefix.

    By a process of its own: gRPC opens sockets in threads that may have begun in another namespace.

    Raises:
        Unavailable: etcd doesn't answer.
    """
    reading = await asyncio.create_subprocess_exec(
        *etcdctl(cluster),
        *("get", "--prefix", prefix or Keys(cluster.layout.name).root, "--write-out=json"),
        stdout=asyncio.subprocess.PIPE,
    )
    output, _ = await reading.communicate()
    if reading.returncode:
        raise Unavailable("etcd", f"etcdctl ended with {reading.returncode}")
    return [
        Record(b64decode(kv["key"]).decode(), b64decode(kv.get("value", "")), kv["create_revision"], kv["mod_revision"])
        for kv in msgspec.json.decode(output).get("kvs", ())
    ]


def resolve(keys: Keys, records: list[Record], cluster: str = "") -> Resolved:
    """Resolve policy anew, from nothing."""
    events = [read_event(keys, record.key, record.value) for record in records]
    resolver = EngineResolver(ParseCache(), Options(cluster=cluster))
    resolver.load([event for event in events if event is not None])
    return {
        Identity(int(shard)): {key.key: entry for key, entry in rows.items()} for shard, rows in resolver.rows.items()
    }


async def converge(cluster: LocalCluster) -> float:
    """Wait until every node's kernel holds exactly what etcd says; returns the seconds that it
    took.
    """
    started = time.monotonic()
    while wrong := await differences(cluster):
        if time.monotonic() - started > CONVERGENCE_SECONDS:
            raise AssertionError("\n".join(wrong[:20]))
        await asyncio.sleep(0.1)
    return time.monotonic() - started


async def differences(cluster: LocalCluster) -> list[str]:
    """Return the differences between kernels and etcd in words."""
    keys = Keys(cluster.layout.name)
    try:
        records = await read_etcd(cluster)
    except Failure as failure:  # etcd begins anew, on a busy machine
        return [str(failure)]
    endpoints = [
        msgspec.json.decode(each.value, type=Endpoint) for each in records if each.key.startswith(keys.endpoints)
    ]
    nodes = [msgspec.json.decode(each.value, type=Node) for each in records if each.key.startswith(keys.nodes)]
    orphans = {each.node for each in endpoints} - {each.name for each in nodes}
    if orphans:  # etcd was restored, and its owners write again what they know
        return [f"endpoints of {node}, which is no node" for node in sorted(orphans)]
    resolved = resolve(keys, records, cluster.layout.name)
    abroad = _abroad(keys, records)
    identities = {node: _identity_of(node, keys, records) for node in nodes}
    try:
        return [
            difference
            for node in nodes
            for difference in (
                *_ipcache(cluster, node, identities, endpoints, resolved, abroad),
                *_endpoints(cluster, node, endpoints),
                *_rejoining(cluster, node),
                *_policies(cluster, node, endpoints, resolved),
            )
        ]
    except Failure as failure:
        return [str(failure)]


def _identity_of(node: Node, keys: Keys, records: list[Record]) -> int:
    """Return the newest identity that has most of a node's labels, and no others."""
    own = labels.node(node.labels)
    stored = (each for each in records if each.key.startswith(keys.identities))
    found = [
        (len(texts), each.create_revision, int(each.key.removeprefix(keys.identities)))
        for each in stored
        if (texts := labels.from_canonical(each.value.decode())) <= own
    ]
    return max(found)[-1] if found else Reserved.REMOTE_NODE


def _rejoining(cluster: LocalCluster, node: Node) -> list[str]:
    pods = cluster.agent_call(node.name, "endpoint-list", Empty(), LocalEndpoints).endpoints
    return [f"{node.name} holds back {pod.name}" for pod in pods if pod.is_held_for_all]


def _ipcache(
    cluster: LocalCluster,
    node: Node,
    nodes: dict[Node, int],
    endpoints: list[Endpoint],
    resolved: Resolved,
    abroad: Abroad,
) -> list[str]:
    """Compare what a node knows of addresses: its own pods, those that its policy tells apart, the
    blocks of all others, and nodes; likewise of remote clusters.
    """
    homes = {each.name: "0.0.0.0" if each.name == node.name else each.ipv4 for each in nodes}
    here = {each.identity for each in endpoints if each.node == node.name}
    known = {peer for subject in here for peer in distinguished_peers(resolved.get(subject, {}).items())}
    wanted: dict[str, tuple[int, str]] = {
        address: (each.identity, homes[each.node])
        for each in endpoints
        if each.node == node.name or each.identity in known
        for address in _both(each)
    }
    for each, identity in nodes.items():
        entry = (Reserved.HOST, "0.0.0.0") if each.name == node.name else (identity, each.ipv4)
        wanted |= dict.fromkeys((*_both(each), *_gateways(each)), entry)
    wanted |= {cidr: (Reserved.POD, each.ipv4) for each in nodes if each.name != node.name for cidr in each.pod_cidrs}
    wanted |= abroad.places | {address: entry for address, entry in abroad.pods.items() if entry[0] in known}
    if node.routing == "native" and not node.has_egress_gateway:  # a gateway checks which node owns a pod
        wanted = {address: (identity, "0.0.0.0") for address, (identity, _) in wanted.items()}
    held = {
        _cidr(key): (value["identity"], value["tunnel"])
        for key, value in _map(cluster, node, "cilia_ipcache")
        if key["prefixlen"] == 128 or is_unknown_pod(value["identity"])
        if ip_address(str(key["address"])) not in cluster.layout.hub_addresses  # barred by a setting
        if value["flags"] != CLOSED.flags  # etcd does not record which blocks were in use
    }
    with_flows = {each for each, (identity, _) in held.items() if is_unknown_pod(identity) and "/" not in each}
    held = {address: entry for address, entry in held.items() if address not in with_flows - wanted.keys()}
    own = {address for address, (identity, _) in held.items() if identity == Reserved.HOST}  # more than etcd knows
    held = {address: entry for address, entry in held.items() if address in wanted or address not in own}
    return compare(f"{node.name} ipcache", wanted, held)


def _abroad(keys: Keys, records: list[Record]) -> Abroad:
    def rows(prefix: str, kind: type[K]) -> list[K]:
        return [msgspec.json.decode(each.value, type=kind) for each in records if each.key.startswith(prefix)]

    members = {each.membership.name: each.membership for each in rows(keys.remotes, Remote)}
    nodes = {each.name: each for each in rows(keys.remote_nodes, Node) if cluster_of(each.name) in members}
    places: dict[str, tuple[int, str]] = {
        cidr: (each.numbering.unknown_pod, "0.0.0.0") for each in members.values() for cidr in each.pod_networks
    }
    for node in nodes.values():
        places |= dict.fromkeys(node.pod_cidrs, (members[cluster_of(node.name)].numbering.unknown_pod, node.ipv4))
        places |= dict.fromkeys((*_both(node), *_gateways(node)), (Identity(Reserved.REMOTE_NODE), node.ipv4))
    pods = [each for each in rows(keys.remote_endpoints, Endpoint) if each.node in nodes]
    return Abroad(places, {address: (each.identity, nodes[each.node].ipv4) for each in pods for address in _both(each)})


def is_unknown_pod(identity: int | str) -> bool:
    """Return True for the identity that a cluster's pods have if no policy tells them apart."""
    return int(identity) < PREFIX_SCOPE and int(identity) % (1 << Numbering().shift) == Reserved.POD


def _cidr(key: Mapping[str, int | str]) -> str:
    """Return the key of an entry as an address, or a prefix."""
    address = ip_address(str(key["address"]))
    length = int(key["prefixlen"]) - (96 if address.version == 4 else 0)
    return str(address) if length == address.max_prefixlen else f"{address}/{length}"


def _both(row: Node | Endpoint) -> list[str]:
    return [address for address in (row.ipv4, row.ipv6) if address]


def _gateways(node: Node) -> list[str]:
    blocks = [ip_network(cidr) for cidr in node.pod_cidrs]
    first = {block.version: block for block in reversed(blocks)}
    return [str(block[1]) for block in first.values()]


def _endpoints(cluster: LocalCluster, node: Node, endpoints: list[Endpoint]) -> list[str]:
    wanted = {
        address: (each.id, each.identity) for each in endpoints if each.node == node.name for address in _both(each)
    }
    held = {
        str(key["address"]): (value["id"], value["identity"])
        for key, value in _map(cluster, node, "cilia_endpoints")
        if (value["id"], value["identity"]) != (0, Reserved.HEALTH)
    }
    return compare(f"{node.name} endpoints", wanted, held)


def _policies(cluster: LocalCluster, node: Node, endpoints: list[Endpoint], resolved: Resolved) -> list[str]:
    wrong = []
    for each in endpoints:
        if each.node != node.name:
            continue
        policy = cluster.agent_call(node.name, "policy-get", EndpointReference(id=each.id), EndpointPolicy)
        held = {rule.key: rule.entry for rule in policy.rules}
        for key in held.keys() & REFERENCE_KEYS:  # each node picks the slot of a shared set
            held[key] = msgspec.structs.replace(held[key], precedence=0)
        wrong += compare(f"{node.name} policy of {each.namespace}/{each.name}", resolved.get(each.identity, {}), held)
    return wrong


def _map(cluster: LocalCluster, node: Node, name: str) -> tuple[tuple[dict[str, int | str], dict[str, int | str]], ...]:
    return cluster.agent_call(node.name, "map-get", MapQuery(name, 100_000), MapContents).entries


def compare(what: str, wanted: Mapping[K, object], held: Mapping[K, object]) -> list[str]:
    missing = [f"{what}: {key} is missing" for key in wanted.keys() - held.keys()]
    foreign = [f"{what}: {key} -> {held[key]} should not be there" for key in held.keys() - wanted.keys()]
    other = [
        f"{what}: {key} is {held[key]}, should be {wanted[key]}"
        for key in wanted.keys() & held.keys()
        if wanted[key] != held[key]
    ]
    return missing + foreign + other
