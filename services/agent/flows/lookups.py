"""Resolves the IDs and addresses in flow events to endpoints, policies and named ports."""

import asyncio
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Final

from cilia.abi.enums import DropReason, Hook, PolicyDirection
from cilia.abi.structs import Event
from cilia.contracts.flow_events import UNASSIGNED, labels_in_flows
from cilia.contracts.identities import PREFIX_SCOPE, Reserved, is_pod, is_remote_node
from cilia.contracts.ids import EndpointId, Identity
from cilia.contracts.labels import cluster_label
from cilia.contracts.mesh import Cluster
from cilia.contracts.tables import Pool, PrefixRow
from services.agent.address import Prefix, cidr_of, number, prefix, unpacked
from services.agent.endpoint.store import Endpoints, Pod
from services.agent.flows.aggregation import NamedPorts
from services.agent.flows.clusters import RemoteClusters
from services.agent.flows.naming import Peer
from services.agent.node.directory import Directory, Subject

_VAGUE: Final = (Reserved.UNKNOWN, Reserved.POD)
"""Identities by which the programs don't tell who it is."""
_number = lru_cache(maxsize=8192)(number)
_cidr = lru_cache(maxsize=8192)(cidr_of)
_labels = lru_cache(maxsize=1024)(labels_in_flows)


class Lookup:
    """Names by number (:class:`~.naming.Names`); the directory is asked for what isn't here.

    Args:
        pools: Gives the pools of pods' addresses.
        clusters: Gives the clusters of the mesh.
        in_force: Gives the sequence of the policy that is in force for a subject.
        service_at: Gives the service at an address, a port and a protocol.
        prefixes: Gives the rows of the prefixes table.
    """

    def __init__(
        self,
        local: Endpoints,
        directory: Directory,
        *,
        pools: Callable[[], Iterable[Pool]],
        clusters: Callable[[], Iterable[Cluster]],
        in_force: Callable[[Identity], int],
        service_at: Callable[[bytes, int, int], str],
        prefixes: Callable[[], Mapping[str, PrefixRow]] = dict,
    ) -> None:
        self._prefixes = prefixes
        self._local = local
        self._directory = directory
        self._pools = pools
        self._clusters = clusters
        self._index = lru_cache(maxsize=1)(RemoteClusters)
        self._remotes = RemoteClusters(())
        self._in_force = in_force
        self._service_at = lru_cache(maxsize=1024)(service_at)
        self._at: dict[int, Pod] = {}
        self._behind: dict[int, Pod] = {}
        self._networks: list[Prefix] = []

    async def learn(self, events: Sequence[Event]) -> None:
        """Ask who the pods of other nodes are that events tell of, and which policies decided."""
        self._at = {_number(address): pod for pod in self._local for address in (pod.ipv4, pod.ipv6) if address}
        self._behind = {pod.ifindex: pod for pod in self._local}
        self._networks = [prefix(cidr) for pool in self._pools() for cidr in pool.cidrs]
        self._remotes = self._index(tuple(self._clusters()))
        self._service_at.cache_clear()
        await asyncio.gather(
            self._learn_pods(events),
            self._directory.policies.learn(event.cookie for event in events if event.cookie),
            self._directory.isolating.learn(filter(None, map(self._isolated, events))),
        )

    async def _learn_pods(self, events: Sequence[Event]) -> None:
        ends = {_address(event, end): event.identity[end] for event in events for end in (0, 1)}
        remote = [each for each, identity in ends.items() if each not in self._at and self._may_be_pod(identity, each)]
        known = self._directory.pods

        def is_doubtful(address: int) -> bool:
            pod = known.get(address)
            return pod is None or not (ends[address] == pod.row.identity or self._is_vague(ends[address]))

        await known.learn(remote, is_doubtful)

    def peer(self, event: Event, end: int) -> Peer:
        """Return an event's source (0) or destination (1)."""
        identity, address = event.identity[end], _address(event, end)
        if not end and event.hook == Hook.FROM_POD and (pod := self._behind.get(event.ifindex)):
            is_own = self._at.get(address) is pod  # it sent it, whatever address it gave
            return Peer(identity if is_own and identity else pod.identity, pod.full_name, _labels(pod.labels), pod.id)
        pod = self._local.get(EndpointId(event.endpoint[end])) if event.endpoint[end] else self._at.get(address)
        if pod is not None:
            return Peer(identity or pod.identity, pod.full_name, _labels(pod.labels), pod.id)
        return self._remote(identity, address) or Peer(identity, "", self._reserved(identity, address))

    def _remote(self, identity: int, address: int) -> Peer | None:
        pod = self._directory.pods.get(address)
        if pod is None or not self._may_be_pod(identity, address):
            return None
        row = pod.row
        return Peer(row.identity if self._is_vague(identity) else identity, f"{row.namespace}/{row.name}", pod.labels)

    def _is_vague(self, identity: int) -> bool:
        return identity in _VAGUE or identity in self._remotes.unknown_pods

    def _reserved(self, identity: int, address: int) -> tuple[str, ...]:
        """Return the labels of an end that is no pod which we know."""
        if cluster := self._remotes.find(identity, address):  # not unassigned: it may not be exported
            return cluster_label(cluster.name), Reserved.POD.label
        if identity == Reserved.UNKNOWN:
            return ()
        if identity == Reserved.HOST or is_remote_node(Identity(identity)):
            return (
                Reserved.HOST.label if identity == Reserved.HOST else Reserved.REMOTE_NODE.label,
                *self._api_server(identity, address),
            )
        if is_pod(Identity(identity)):
            is_nobody = identity == Reserved.POD and self._directory.pods.is_absent(address)
            return (UNASSIGNED if is_nobody else Reserved.POD.label,)
        if self._is_for_pods(address):
            return (UNASSIGNED,)
        return (Reserved.WORLD.label, *self._api_server(identity, address))

    def _api_server(self, identity: int, address: int) -> tuple[str, ...]:
        """Return the label of the entity ``kube-apiserver`` if the entity includes an address."""
        may_have_row = identity == Reserved.HOST or identity >= PREFIX_SCOPE
        row = self._prefixes().get(_cidr(Prefix(address))) if may_have_row else None
        return (Reserved.KUBE_APISERVER.label,) if row and row.is_api_server else ()

    def host_identity(self, address: str) -> int:
        """Return the identity under which policy knows an address of this node."""
        row = self._prefixes().get(_cidr(Prefix(_number(address))))
        return row.host if row and row.host else Reserved.HOST.value

    def _may_be_pod(self, identity: int, address: int) -> bool:
        if identity:
            return is_pod(Identity(identity))
        return self._is_for_pods(address) or self._remotes.find(identity, address) is not None

    def _is_for_pods(self, address: int) -> bool:
        return any(network.holds(Prefix(address)) for network in self._networks)

    def named_ports(self, endpoint: int, address: bytes) -> NamedPorts:
        """Return the ports that a pod names: by the id of a local one, else by its address."""
        if (local := self._local.get(EndpointId(endpoint)) or self._at.get(unpacked(address))) is not None:
            return local.named_ports
        pod = self._directory.pods.get(unpacked(address))
        return pod.row.named_ports if pod is not None else ()

    def policy(self, cookie: int) -> str:
        """Return the key of the policy behind a cookie, or the cookie where that isn't known."""
        return self._directory.policies.get(cookie) or f"#{cookie:08x}"

    def isolating(self, event: Event) -> tuple[str, ...]:
        """Return the keys of the policies behind a default deny, whether enforced or audited."""
        subject = self._isolated(event)
        return (subject and self._directory.isolating.get(subject)) or ()

    def service(self, event: Event) -> str:
        """Return the name of the service that has an event's frontend; empty if none has."""
        return self._service_at(event.frontend, event.frontend_port, event.protocol)

    def device(self, index: int) -> str:
        """Return the name of a device of the node; empty if it is gone."""
        return _device(index)

    def _isolated(self, event: Event) -> Subject | None:
        if event.reason != DropReason.POLICY_DENIED and not (event.audited and not event.cookie):
            return None
        egress = event.direction == PolicyDirection.EGRESS
        identity = Identity(event.identity[egress == bool(event.is_reply)])  # egress is the initiator's
        return Subject(identity, egress, self._in_force(identity))


@lru_cache(maxsize=4096)  # the kernel doesn't give an index twice
def _device(index: int) -> str:
    try:
        return socket.if_indextoname(index)
    except OSError:
        return ""


def _address(event: Event, end: int) -> int:
    return unpacked(event.destination if end else event.source)
