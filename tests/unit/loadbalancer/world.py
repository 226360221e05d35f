"""An in-memory cluster that feeds etcd keys to the loadbalancer's logic and collects its tables."""

import json
from collections.abc import Mapping
from typing import Any, TypeVar

import msgspec

from cilia.contracts.ids import EndpointId, Identity, NamedPort, NodeName
from cilia.contracts.labels import canonical, workload
from cilia.contracts.loadbalancer import MarkBackend, ReportHealth
from cilia.contracts.services import ZONE_LABEL, Backend, BackendKey, BackendState, Service
from cilia.contracts.tables import Endpoint, Node, Pool, Staleness
from cilia.model.allocation.index import assign
from cilia.model.balancing.parse import parse_objects
from cilia.model.gateway.inputs import GatewaySettings
from cilia.runtime.concurrency.time_slice import Steps
from cilia.store.kvstore import Event, Record
from laboratory.balancing import manifests
from laboratory.balancing.manifests import Manifest
from services.loadbalancer.advertising.derivation import AnnouncementTables
from services.loadbalancer.changes.marks import evaluate_health, find_orphans, plan_override
from services.loadbalancer.changes.plan import Plan, plan_objects
from services.loadbalancer.config import Config
from services.loadbalancer.egress.admission import EgressAdmission
from services.loadbalancer.egress.derivation import EgressTables
from services.loadbalancer.gateways.admission import GatewayAdmission
from services.loadbalancer.gateways.derivation import GatewayTables
from services.loadbalancer.requests import QUARANTINE
from services.loadbalancer.state.records import LatestChange, LoadBalancerKeys
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.derivation import ChangedRows

T = TypeVar("T")

KEYS = LoadBalancerKeys("test")
CHECKED = {"service.cilia.io/health-check": "tcp"}
SHARED = {"lbipam.cilium.io/sharing-key": "front"}
POOL = "CiliumLoadBalancerIPPool//public"


def finish(work: Steps[T]) -> T:
    """Do work without its pauses."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            found: T = end.value
            return found


def service(name: str = "web", annotations: Mapping[str, str] | None = None, port: int = 80, **spec: Any) -> Manifest:
    """Return a ClusterIP service of IPv4 with one port; ``name`` may begin with a namespace."""
    namespace, _, name = name.rpartition("/")
    usual = {"type": None, "ipFamilyPolicy": None, "ports": [{"name": "tcp", "port": port}]}
    made = manifests.service(name, annotations, **usual | spec)
    made["metadata"]["namespace"] = namespace or "shop"
    return made


def balancer(name: str = "web", annotations: Mapping[str, str] | None = None, **spec: Any) -> Manifest:
    return service(name, annotations, type="LoadBalancer", **spec)


def pool(first: int = 1, last: int = 9, name: str = "public", **spec: Any) -> Manifest:
    return manifests.address_pool(name, blocks=[{"start": f"203.0.113.{first}", "stop": f"203.0.113.{last}"}], **spec)


def endpoint_slice(*addresses: str, of: str = "web", name: str = "part", **conditions: bool) -> Manifest:
    made, _ = manifests.endpoint_slices(of, dict.fromkeys(addresses, conditions))
    made["metadata"]["name"], made["ports"] = name, made["ports"][:1]
    return made


def text_of(*documents: Manifest) -> str:
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": documents})


class FullCache(Cache):
    """A cache with the tables of all features."""

    def __init__(self, external_networks: tuple[str, ...] = ()) -> None:
        super().__init__(KEYS, external_networks)
        self.advertising, self.gateways = AnnouncementTables(self), GatewayTables(self, GatewaySettings())
        self.egress = EgressTables(self, is_enabled=False)
        self.attach(self.advertising)
        self.attach(self.gateways, GatewayAdmission(self.gateways))
        self.attach(self.egress, EgressAdmission(self.egress))


class World:
    """Nodes n1 and n2, with 192.0.2.N and 10.244.N.0/24; the tables as a subscriber has them."""

    def __init__(self, **settings: Any) -> None:
        self.config = Config(cluster="test", **settings)
        self.cache = FullCache(self.config.external_networks)
        self.records: dict[str, Record] = {}
        self.events: list[Event] = []
        self.tables = ChangedRows({}, {})
        self._identities: dict[str, Identity] = {}
        self.write({KEYS.pool("default"): Pool("10.244.0.0/16", 24), KEYS.pool("six"): Pool("fd00:244::/48", 64)})
        self.node(1, "east")
        self.node(2, "west")

    def write(self, values: Mapping[str, object]) -> ChangedRows:
        """Make one revision; None removes a key."""
        known = len(self.events)
        for key, value in values.items():
            record = Record(key, value if isinstance(value, bytes) else msgspec.json.encode(value), 1, known + 1)
            assign(self.records, key, None if value is None else record)
            self.events.append(Event(record, removed=value is None))
        self.last = finish(self.cache.apply_events(self.events[known:]))
        for name, row in self.last.services.items():
            assign(self.tables.services, name, row)
        for backend, found in self.last.backends.items():
            assign(self.tables.backends, backend, found)
        return self.last

    def restarted(self) -> FullCache:
        """Return the cache of a replica that starts now."""
        cache = FullCache(self.config.external_networks)
        finish(cache.apply_events(Event(record, removed=False) for _, record in sorted(self.records.items())))
        return cache

    def node(self, number: int, zone: str = "", *blocks: str) -> ChangedRows:
        name, labels = NodeName(f"n{number}"), (f"{ZONE_LABEL}={zone}",)
        row = Node(name, f"192.0.2.{number}", labels=labels, pod_cidrs=(f"10.244.{number}.0/24", *blocks))
        return self.write({KEYS.node(name): row})

    def silence(self, node: str, is_stale: bool = True) -> ChangedRows:
        return self.write({KEYS.stale + node: Staleness(1) if is_stale else None})

    def pod(
        self,
        number: int,
        node: int = 1,
        *,
        at: int = 0,
        namespace: str = "shop",
        ports: tuple[NamedPort, ...] = (),
        **labels: str,
    ) -> ChangedRows:
        """Publish the pod ``p<number>``, whose addresses end with ``at`` or its number."""
        text, host = canonical(workload(namespace, labels or {"app": "web"})), at or number
        identity = self._identities.setdefault(text, Identity(256 + len(self._identities)))
        addresses = f"10.244.{node}.{host}", f"fd00:244:0:{node}::{host}"
        row = Endpoint(NodeName(f"n{node}"), EndpointId(number), identity, *addresses, namespace, f"p{number}", ports)
        first = {} if KEYS.identity(identity) in self.records else {KEYS.identity(identity): text.encode()}
        return self.write({KEYS.endpoint(row.node, row.id): row, **first})

    def remove_pod(self, number: int, node: int = 1) -> ChangedRows:
        return self.write({f"{KEYS.endpoints}n{node}/{number}": None})

    def apply(self, *documents: Manifest) -> Plan:
        objects = parse_objects(text_of(*documents), source="test", namespace="shop") if documents else []
        return self._store(plan_objects(self.config, {each.spec.key: each for each in objects}, self.cache))

    def delete(self, *names: str) -> Plan:
        keys = (name if "/" in name else f"Service/shop/{name}" for name in names)
        return self._store(plan_objects(self.config, dict.fromkeys(keys), self.cache))

    def mark(self, backend: str, state: str = "", weight: int | None = None, of: str = "web") -> Plan:
        request = MarkBackend(f"shop/{of}", backend, BackendState(state) if state else None, weight)
        return self._store(plan_override(KEYS, request, self.cache))

    def report(self, node: str, *addresses: str, passes: bool = False) -> ChangedRows:
        keys = tuple(key for key in self.tables.backends if key.address in addresses)
        report = ReportHealth(NodeName(node), passing=keys) if passes else ReportHealth(NodeName(node), keys)
        begun, ended = finish(evaluate_health(KEYS, report, self.cache))
        return self.write({**dict.fromkeys(begun, QUARANTINE), **dict.fromkeys(ended)})

    def collect(self) -> int:
        """Collect marks; return how many stay."""
        self.write(dict.fromkeys(finish(find_orphans(KEYS, self.cache))))
        return sum(key.startswith(KEYS.marks) for key in self.records)

    def row(self, name: str = "web") -> Service:
        found = self.tables.services[name if "/" in name else f"shop/{name}"]
        assert found is not None
        return found

    def backends(self, name: str = "web") -> dict[BackendKey, Backend]:
        return {key: row for key, row in self.tables.backends.items() if row and key.service == f"shop/{name}"}

    def column(self, field: str, name: str = "web") -> dict[str, Any]:
        """Return one field of a service's backends, or of their keys, by address."""
        return {
            key.address: getattr(key if field == "ports" else row, field) for key, row in self.backends(name).items()
        }

    def _store(self, planning: Steps[Plan]) -> Plan:
        plan = finish(planning)
        self.write({**plan.writes, KEYS.head: LatestChange(1, plan.cursors)})
        return plan
