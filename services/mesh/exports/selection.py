"""Selects the local nodes, identities, endpoints and backends that remote clusters see. No I/O.

Pods are selected by their identity's labels, so an endpoint is never exported without its identity.
The cost of a change is proportional to the number of affected rows.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from ipaddress import ip_address, ip_network
from itertools import accumulate
from typing import Final, Self

import msgspec
from msgspec.structs import replace

from cilia.contracts.encryption import Progress
from cilia.contracts.gateway_labels import INGRESS
from cilia.contracts.ids import Identity
from cilia.contracts.keys import ExportKeys
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.labels import DEFAULT_SOURCE, NAMESPACE, Label, from_canonical
from cilia.contracts.mesh import Gateways, Membership
from cilia.contracts.pod_criteria import MAX_KEY_CHARACTERS, ScopedKey
from cilia.contracts.tables import Endpoint, Node
from cilia.runtime.concurrency.split_dict import SplitDict
from cilia.runtime.concurrency.time_slice import Steps, drain
from services.mesh.config import Config
from services.mesh.exports.backlog import Backlog

_ENDPOINT_DECODER: Final = msgspec.json.Decoder(Endpoint)


class _Pod(msgspec.Struct, frozen=True, gc=False):
    identity: Identity
    addresses: tuple[str, ...]
    value: bytes


def _as_pod(labels: bytes) -> bytes:
    """Remove ``reserved:ingress``, because clusters refuse each other's reserved labels."""
    return labels.replace(f";{INGRESS}=;".encode(), b";")


def _without_values(row: Endpoint) -> bytes:
    """Encode a row with only the keys of its omitted labels, and no more than a reader accepts."""
    keys = [each.partition("=")[0] for each in row.omitted_labels or ()]
    fitting = (key for key, size in zip(keys, accumulate(map(len, keys)), strict=True) if size <= MAX_KEY_CHARACTERS)
    return msgspec.json.encode(replace(row, omitted_labels=tuple(fitting)))


class ExportSelection:
    """Tracks the local cluster's rows, and passes those selected for export to ``backlog``."""

    def __init__(self, keys: ExportKeys, config: Config) -> None:
        self._keys = keys
        self._namespaces = frozenset(config.export_namespaces)
        self._selector = LabelSelector.parse(config.export_selector) if config.export_selector else LabelSelector()
        self._node_networks = tuple(map(ip_network, config.node_networks))
        self._numbers = range(0)
        self._nodes: set[str] = set()
        self._pods = SplitDict[str, _Pod]()
        self._bearers: dict[Identity, set[str]] = {}
        self._chosen: set[Identity] = set()
        self._addresses: Counter[str] = Counter()
        """Addresses of the chosen pods; counted only if there is a selector."""
        self._backends: dict[str, dict[str, bytes]] = {}
        """Address -> Service -> value."""
        self._shared: dict[str, Collection[str]] = {}
        """Service -> addresses."""
        self.identities: dict[Identity, bytes] = {}
        """The canonical labels of all local identities, including those that are not exported."""
        self.backlog = Backlog(keys)

    @property
    def shared_services(self) -> Collection[str]:
        """Services that have backends to share."""
        return self._shared.keys()

    def clear(self) -> None:
        """Discard the rows that came from etcd. Backends stay, because they come from the bus."""
        for name in list(self._pods):
            self.set_endpoint(name, None)
        for identity in list(self.identities):
            self.set_identity(identity, None)
        for name in list(self._nodes):
            self.set_node(name, None)
        self.set_encryption(Progress())
        self.set_selectors(())

    def adopt(self, loaded: Self, claims: Membership) -> Steps[None]:
        """Hold the backlog now; return the steps that take over the rows of ``loaded``."""
        self.backlog.is_held = True
        return self._move_rows(loaded, claims)

    def _move_rows(self, loaded: Self, claims: Membership) -> Steps[None]:
        self.set_membership(claims)
        single = self._keys.encryption, self._keys.selectors
        for key in (*single, *(self._keys.nodes + name for name in self._nodes | loaded._nodes)):
            self.backlog.want(key, loaded.backlog.wanted.get(key))
            yield
        self._nodes = loaded._nodes
        for identity in self.identities.keys() | loaded.identities.keys():
            self.set_identity(identity, loaded.identities.get(identity))
            yield
        for name in self._pods:
            if name not in loaded._pods:
                self.set_endpoint(name, None)
            yield
        for name, pod in loaded._pods.items():
            if self._pods.get(name) != pod:
                self.set_endpoint(name, pod.value)
            yield
        self.backlog.is_held = False
        self.backlog.on_change()
        yield from drain(loaded._bearers)
        yield from loaded.backlog.wanted.drain()
        yield from loaded._pods.drain()

    def set_encryption(self, progress: Progress) -> None:
        """Export the cluster's encryption progress, unless encryption is off."""
        self.backlog.want(self._keys.encryption, None if progress == Progress() else msgspec.json.encode(progress))

    def set_selectors(self, keys: Sequence[ScopedKey]) -> None:
        """Export the label keys by which local policies select the pods of remote clusters."""
        self.backlog.want(self._keys.selectors, msgspec.json.encode(keys) if keys else None)

    def set_gateways(self, gateways: Gateways) -> None:
        """Export where the local gateways are, if they move."""
        self.backlog.want(self._keys.gateways, msgspec.json.encode(gateways) if gateways.generation else None)

    def set_membership(self, claims: Membership) -> None:
        """Export the local membership. Only identities in its ID range are exported."""
        self.backlog.want(self._keys.membership, msgspec.json.encode(claims))
        if self._numbers != claims.numbering.numbers:
            self._numbers = claims.numbering.numbers
            for identity, labels in list(self.identities.items()):
                self.set_identity(identity, labels)

    def set_node(self, name: str, node: Node | None) -> None:
        """Export or withdraw (None) a node. Only the fields needed to reach its pods are
        exported.
        """
        value = None
        self._nodes.discard(name)
        if node is not None:
            self._nodes.add(name)
            addresses = tuple(filter(self._is_claimed, node.addresses))
            value = msgspec.json.encode(
                replace(node, labels=(), addresses=addresses, draining=False, is_cordoned=False, in_kubernetes="")
            )
        self.backlog.want(self._keys.nodes + name, value)

    def set_identity(self, identity: Identity, labels: bytes | None) -> None:
        """Store or delete (None) an identity's canonical labels, and update its pods' export."""
        is_chosen = labels is not None and self._selects(labels.decode()) and identity in self._numbers
        self.identities.pop(identity, None)
        if labels is not None:
            self.identities[identity] = labels
        self.backlog.want(f"{self._keys.identities}{identity}", _as_pod(labels) if labels and is_chosen else None)
        if is_chosen != (identity in self._chosen):
            self._chosen ^= {identity}
            for name in self._bearers.get(identity, ()):
                self._set_pod_exported(name, is_shown=is_chosen)

    def set_endpoint(self, name: str, value: bytes | None) -> None:
        """Store or delete (None) the endpoint ``<node>/<id>``, given its value in etcd."""
        row = None if value is None else _ENDPOINT_DECODER.decode(value)
        if (previous := self._pods.get(name)) is not None:
            if previous.identity in self._chosen:
                self._set_pod_exported(name, is_shown=False)
            del self._pods[name]
            self._bearers[previous.identity].remove(name)
            if not self._bearers[previous.identity]:
                del self._bearers[previous.identity]
        if row is not None and value is not None:
            addresses = tuple(filter(None, (row.ipv4, row.ipv6))) if self._selector.terms else ()
            self._pods[name] = _Pod(row.identity, addresses, _without_values(row) if row.omitted_labels else value)
            self._bearers.setdefault(row.identity, set()).add(name)
            if row.identity in self._chosen:
                self._set_pod_exported(name, is_shown=True)

    def set_backends(self, service: str, backends: Mapping[str, bytes]) -> None:
        """Replace all backends that a Service shares. They are given by address."""
        if self._namespaces and service.partition("/")[0] not in self._namespaces:
            return
        for address in self._shared.pop(service, ()):
            if address not in backends:
                self.backlog.want(f"{self._keys.backends}{service}/{address}", None)
                del self._backends[address][service]
                if not self._backends[address]:
                    del self._backends[address]
        if backends:
            self._shared[service] = tuple(backends)
        for address, value in backends.items():
            self._backends.setdefault(address, {})[service] = value
            self._export_backends(address)

    def _selects(self, canonical: str) -> bool:
        labels = from_canonical(canonical)
        is_within = any(Label(DEFAULT_SOURCE, NAMESPACE, each) in labels for each in self._namespaces)
        return (is_within or not self._namespaces) and self._selector.selects(map(str, labels))

    def _is_claimed(self, address: str) -> bool:
        parsed = ip_address(address)
        return any(parsed in each for each in self._node_networks) if self._node_networks else not parsed.is_link_local

    def _set_pod_exported(self, name: str, *, is_shown: bool) -> None:
        pod = self._pods[name]
        self.backlog.want(self._keys.endpoints + name, pod.value if is_shown else None)
        for address in pod.addresses:
            self._addresses[address] += 1 if is_shown else -1
            if not self._addresses[address]:
                del self._addresses[address]
            self._export_backends(address)

    def _export_backends(self, address: str) -> None:
        """Export the backends at an address, unless ``export_selector`` excludes the address."""
        is_chosen = not self._selector.terms or address in self._addresses
        for service, value in self._backends.get(address, {}).items():
            self.backlog.want(f"{self._keys.backends}{service}/{address}", value if is_chosen else None)
