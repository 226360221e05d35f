"""Resolves the IDs and addresses in flow events to endpoints, policies and named ports."""

import asyncio
import socket
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Final

from cilia.abi.enums import DropReason, Hook, HopBits, PolicyDirection
from cilia.abi.structs import Event
from cilia.contracts.flow_events import UNASSIGNED, labels_in_flows
from cilia.contracts.host_policy import NO_VERSION
from cilia.contracts.identities import PREFIX_SCOPE, Reserved, is_pod, is_remote_node, prefix_range
from cilia.contracts.ids import Identity
from cilia.contracts.labels import cluster_label
from cilia.contracts.mesh import Cluster
from cilia.contracts.tables import Pool, PrefixRow
from cilia.envoy.access_log import ENVOY_PORTS
from cilia.kernel.datapath.clock import ktime_ns
from services.agent.base.address import HOST_BITS, Prefix, cidr_of, ip_to_int, is_ipv4, prefix, unpack_ip
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.core.flows.aggregation import NamedPorts
from services.agent.core.flows.local_pods import LocalPods
from services.agent.core.flows.naming import BackendServices, Peer
from services.agent.core.node.directory import NameDirectory, Subject
from services.agent.core.node.remote_pods import RemotePod

MESH_DELAY_SECONDS: Final = 0.15
"""Minimum age at which events are named in a mesh, because a remote cluster's pod can send before
this cluster has imported its row.
"""
_FIXED_LABELS: Final = {
    int(each): (each.label,)
    for each in (
        Reserved.UNKNOWN,
        Reserved.UNMANAGED,
        Reserved.HEALTH,
        Reserved.INIT,
        Reserved.KUBE_APISERVER,
        Reserved.INGRESS,
    )
}
_WORLDS: Final = Reserved.WORLD_IPV6.label, Reserved.WORLD_IPV4.label
_WORLD_IDS: Final = frozenset(map(int, (Reserved.WORLD, Reserved.WORLD_IPV4, Reserved.WORLD_IPV6)))
_verdict: Final = attrgetter("reason", "audited", "cookie", "direction", "identity", "is_reply")
_parse_ip = lru_cache(maxsize=8192)(ip_to_int)
_cidr = lru_cache(maxsize=8192)(cidr_of)
_labels = lru_cache(maxsize=1024)(labels_in_flows)
_prefix = lru_cache(maxsize=4096)(prefix)


class NameLookup:
    """Implements :class:`~.naming.NameResolver` from local state, and queries the directory for the
    rest.

    Args:
        pools: Returns the pod address pools.
        clusters: Returns the clusters of the mesh.
        in_force: Returns the sequence number of the policy that is enforced for an identity.
        service_at: Returns the name of the Service at an address, a port and a protocol.
        prefixes: Returns the rows of the prefixes table.
        backend_at: Returns the Services of a backend's address and protocol, by port.
        balances_pod_sockets: Pods reach Services through socket load balancing.
        is_other_node: Returns True if another node has an address.
    """

    def __init__(
        self,
        local: Endpoints,
        directory: NameDirectory,
        *,
        pools: Callable[[], Iterable[Pool]],
        clusters: Callable[[], Iterable[Cluster]],
        in_force: Callable[[Identity], int],
        service_at: Callable[[bytes, int, int], str],
        prefixes: Callable[[], Mapping[str, PrefixRow]] = dict,
        backend_at: Callable[[bytes, int], Mapping[int, tuple[str, ...]]] = lambda *_: {},
        balances_pod_sockets: bool = False,
        is_other_node: Callable[[bytes], bool] = lambda _: False,
    ) -> None:
        self._is_other_node = lru_cache(maxsize=1024)(is_other_node)
        self._backend_at = backend_at
        self._balances_pod_sockets = balances_pod_sockets
        self._prefixes = prefixes
        self._local = LocalPods(local)
        self._directory = directory
        self._pools = pools
        self._clusters = clusters
        self._index = lru_cache(maxsize=1)(RemoteClusters)
        self._remotes = RemoteClusters(())
        self._in_force = in_force
        self._service_at = lru_cache(maxsize=1024)(service_at)
        self._device = lru_cache(maxsize=1024)(_device_name)
        self._cidrs = PrefixLabels(prefixes)
        self._networks: list[range] = []
        self._is_dual_stack = False
        self.host_version: Callable[[], Identity] = lambda: NO_VERSION
        """Returns the version of the host policy that the node enforces."""
        self.gateway_of: Callable[[int, int], tuple[str, str] | None] = lambda *_: None
        """Returns the egress gateway and its address, given a path ID and an IP version."""

    async def sync_pods(self, events: Sequence[Event]) -> int:
        """Wait for pod changes that preceded events; return a number that changes with any pod."""
        if events and self._remotes.unknown_pods:
            age = (ktime_ns() - max(event.time_ns for event in events)) / 1e9
            await asyncio.sleep(max(MESH_DELAY_SECONDS - age, 0))
        return self._local.version + self._directory.pods.version

    def changed_ns(self, event: Event) -> float:
        """Return the time at which one of an event's addresses last changed its pod."""
        local, remote = self._local.changed_ns, self._directory.pods.changed_ns
        source, destination = unpack_ip(event.source), unpack_ip(event.destination)
        return max(local(source), local(destination), remote(source), remote(destination))

    async def fetch_names(self, events: Sequence[Event]) -> None:
        """Look up the remote pods and the policies that events refer to."""
        self._networks = [_address_range(cidr) for pool in self._pools() for cidr in pool.cidrs]
        self._is_dual_stack = len({is_ipv4(network.start) for network in self._networks}) > 1
        self._remotes = self._index(tuple(self._clusters()))
        self._service_at.cache_clear()
        self._device.cache_clear()
        self._is_other_node.cache_clear()
        self._cidrs.begin_batch()
        verdicts = dict(zip(map(_verdict, events), events, strict=True)).values()
        await asyncio.gather(
            self._directory.pods.fetch_missing(dict(self._remote_ends(events))),
            self._directory.policies.fetch_missing(event.cookie for event in verdicts if event.cookie),
            self._directory.isolating.fetch_missing(filter(None, map(self._isolated_subject, verdicts))),
        )

    def _remote_ends(self, events: Sequence[Event]) -> Iterator[tuple[int, int]]:
        ends = {(event.source, event.identity[0]): event.time_ns for event in events}
        ends |= {(event.destination, event.identity[1]): event.time_ns for event in events}
        for (packed, identity), time_ns in ends.items():
            address = unpack_ip(packed)
            if self._may_be_pod(identity, address) and self._local.at(address, time_ns) is None:
                yield address, self._specific(identity)

    def peer(self, event: Event, end: int) -> Peer:
        """Return an event's source (0) or destination (1), as of the event's time."""
        identity, address, time_ns = event.identity[end], _address(event, end), event.time_ns
        if not end and event.hook == Hook.FROM_POD and (pod := self._local.by_device(event.ifindex, time_ns)):
            is_own = self._local.at(address, time_ns) is pod  # it is the sender, even of a forged packet
            return _local_peer(pod, identity if is_own else 0)
        if pod := self._local_pod(event, end):
            return _local_peer(pod, identity)
        if remote := self._remote_pod(event, end):
            row = remote.row
            return Peer(
                self._specific(identity) or row.identity, f"{row.namespace}/{row.name}", remote.labels, 0, row.owner
            )
        labels = self._reserved_labels(identity, address, time_ns)
        is_external_client = end == event.is_reply and (identity in _WORLD_IDS or int(identity) in prefix_range())
        if is_external_client and self._is_other_node(event.destination if end else event.source):
            return Peer(
                identity, "", labels if Reserved.WORLD.label in labels else (Reserved.WORLD.label,), is_translated=True
            )
        return Peer(identity, "", labels)

    def _local_pod(self, event: Event, end: int) -> Pod | None:
        if event.endpoint[end]:
            return self._local.with_id(event.endpoint[end], event.time_ns)
        return self._local.at(_address(event, end), event.time_ns)

    def _remote_pod(self, event: Event, end: int) -> RemotePod | None:
        identity, address = event.identity[end], _address(event, end)
        if not self._may_be_pod(identity, address):
            return None
        return self._directory.pods.at(address, event.time_ns, self._specific(identity))

    def _specific(self, identity: int) -> int:
        """Return 0 for an identity that stands for any pod, and otherwise the identity."""
        return 0 if identity == Reserved.POD or identity in self._remotes.unknown_pods else identity

    def _reserved_labels(self, identity: int, address: int, time_ns: int) -> tuple[str, ...]:
        """Return the labels of an end that is not a known pod. The first names its entity."""
        if cluster := self._remotes.find(identity, address):  # not unassigned: it may not be exported
            return cluster_label(cluster.name), Reserved.POD.label
        if labels := _FIXED_LABELS.get(identity):
            return labels
        if identity == Reserved.HOST or is_remote_node(Identity(identity)):
            return (
                Reserved.HOST.label if identity == Reserved.HOST else Reserved.REMOTE_NODE.label,
                *self._api_server(identity, address),
            )
        if is_pod(Identity(identity)):
            is_unused = identity == Reserved.POD and self._directory.pods.is_absent(address, time_ns)
            return (UNASSIGNED if is_unused else Reserved.POD.label,)
        if self._is_in_pod_network(address):
            return (UNASSIGNED,)
        family = (_WORLDS[is_ipv4(address)],) if self._is_dual_stack else ()
        if identity < PREFIX_SCOPE:
            return Reserved.WORLD.label, *family
        return Reserved.WORLD.label, *family, *self._api_server(identity, address), *self._cidrs.find(identity, address)

    def _api_server(self, identity: int, address: int) -> tuple[str, ...]:
        """Return the label of the entity ``kube-apiserver`` if the entity includes an address."""
        may_have_row = identity == Reserved.HOST or identity >= PREFIX_SCOPE
        row = self._prefixes().get(_cidr(Prefix(address))) if may_have_row else None
        return (Reserved.KUBE_APISERVER.label,) if row and row.is_api_server else ()

    def host_identity(self, address: str) -> int:
        """Return the identity under which policy knows an address of this node."""
        row = self._prefixes().get(_cidr(Prefix(_parse_ip(address))))
        return row.host if row and row.host else Reserved.HOST.value

    def _may_be_pod(self, identity: int, address: int) -> bool:
        if identity:
            return is_pod(Identity(identity))
        return self._is_in_pod_network(address) or self._remotes.find(identity, address) is not None

    def _is_in_pod_network(self, address: int) -> bool:
        return any(address in network for network in self._networks)

    def named_ports(self, event: Event, end: int) -> NamedPorts:
        """Return the named ports of an event's source (0) or destination (1)."""
        if local := self._local_pod(event, end):
            return local.named_ports
        remote = self._remote_pod(event, end)
        return remote.row.named_ports if remote else ()

    def policy(self, cookie: int) -> str:
        """Return the key of the policy behind a cookie, or the cookie where that isn't known."""
        return self._directory.policies.get(cookie) or f"#{cookie:08x}"

    def isolating(self, event: Event) -> tuple[str, ...]:
        """Return the keys of the policies behind a default deny, whether enforced or audited."""
        subject = self._isolated_subject(event)
        return (subject and self._directory.isolating.get(subject)) or ()

    def service(self, event: Event) -> str:
        """Return the name of the Service that has an event's frontend; empty if none has."""
        if not event.frontend_port:  # dropped at an unused port of a Service's address
            return self._service_at(event.destination, 0, 0)
        return self._service_at(event.frontend, event.frontend_port, event.protocol)

    def backend_services(self, event: Event) -> BackendServices | None:
        """Return the Services that an event's client may have called, if there are any.

        The node sees which address its own pod calls, but Envoy connects straight to the backend.
        An event without both identities was made without the conntrack entry and its frontend.
        """
        if event.next_hop & HopBits.DIRECT:
            return None
        server = event.source if event.is_reply else event.destination
        if event.frontend_port or not (found := self._backend_at(server, event.protocol)):
            return None
        is_seen = not self._balances_pod_sockets and all(event.identity) and self._local_pod(event, event.is_reply)
        if not is_seen:
            return BackendServices(found)
        return BackendServices(found, ENVOY_PORTS) if event.protocol == socket.IPPROTO_TCP else None

    def egress_gateway(self, event: Event) -> tuple[str, str]:
        """Return the node and the address of an event's egress gateway; empty if unknown."""
        return self.gateway_of(event.egress_cookie, event.family) or ("", "")

    def device(self, index: int) -> str:
        """Return the name of a device of the node; empty if it is unknown."""
        pod = self._local.by_device(index, ktime_ns())
        return self._device(index) or (pod.host_interface if pod else "")

    def _isolated_subject(self, event: Event) -> Subject | None:
        if event.reason != DropReason.POLICY_DENIED and not (event.audited and not event.cookie):
            return None
        egress = event.direction == PolicyDirection.EGRESS
        identity = Identity(event.identity[egress == bool(event.is_reply)])  # egress is the initiator's
        if identity == Identity(Reserved.HOST) and (version := self.host_version()):
            return Subject(version, egress, 0)
        return Subject(identity, egress, self._in_force(identity))


@lru_cache(maxsize=1024)
def _address_range(cidr: str) -> range:
    first, length = prefix(cidr)
    return range(first, first + (1 << HOST_BITS - length))


def _local_peer(pod: Pod, identity: int) -> Peer:
    return Peer(identity or pod.identity, pod.full_name, _labels(pod.labels), pod.id, pod.owner)


def _device_name(index: int) -> str:
    try:
        return socket.if_indextoname(index)
    except OSError:
        return ""


def _address(event: Event, end: int) -> int:
    return unpack_ip(event.destination if end else event.source)


class RemoteClusters:
    """An index of the mesh's remote clusters, by cluster ID and by pod network."""

    def __init__(self, rows: Iterable[Cluster]) -> None:
        remotes = [row for row in rows if not row.is_local]
        self._shift = remotes[0].numbering.shift if remotes else 0
        self._by_id = {row.cluster_id: row for row in remotes}
        self._networks = [(prefix(network), row) for row in remotes for network in row.pod_networks]
        self.unknown_pods = frozenset(row.numbering.unknown_pod for row in remotes)

    def find(self, identity: int, address: int) -> Cluster | None:
        """Return the remote cluster of a pod, by its identity or, if that is 0, by its address."""
        if identity:
            return self._by_id.get(identity >> self._shift) if is_pod(Identity(identity)) else None
        return next((row for network, row in self._networks if network.holds(Prefix(address))), None)


class PrefixLabels:
    """An index of the prefixes table by identity, rebuilt when it turns out to be out of date."""

    def __init__(self, rows: Callable[[], Mapping[str, PrefixRow]]) -> None:
        self._rows = rows
        self._cidrs: dict[int, str] = {}
        self._may_rebuild = True

    def begin_batch(self) -> None:
        """Allow one more rebuild, so that events with a deleted identity stay cheap."""
        self._may_rebuild = True

    def find(self, identity: int, address: int) -> tuple[str, ...]:
        """Return the label of the longest prefix in a policy that has the address, if any."""
        if int(identity) not in prefix_range():
            return ()
        rows = self._rows()
        row = rows.get(self._cidrs.get(identity, ""))
        if (row is None or row.identity != identity) and self._may_rebuild:
            self._cidrs, self._may_rebuild = {each.identity: cidr for cidr, each in rows.items()}, False
        cidr = self._cidrs.get(identity)
        return (_label(cidr),) if cidr and _prefix(cidr).holds(Prefix(address)) else ()


@lru_cache(maxsize=4096)
def _label(cidr: str) -> str:
    """Spell a prefix as Cilium does: dashes replace colons, but never begin or end the address."""
    address, _, length = cidr.replace(":", "-").partition("/")
    return f"cidr:{'0' * address.startswith('-')}{address}{'0' * address.endswith('-')}/{length}"
