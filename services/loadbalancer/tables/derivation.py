"""Recomputes the Services and backends that agents receive, but only the parts that changed.

Events flag data as outdated, and ``recompute`` updates it. A whole Service is recomputed when one
of its objects or backend state overrides changes. When a pod, node or remote backend changes, only
the affected backend addresses are recomputed.
"""

from bisect import bisect_left, insort
from collections.abc import Collection, Iterable, Set
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.contracts.mesh import SharedBackend
from cilia.contracts.node_addresses import API_SERVICE
from cilia.contracts.service_objects import ListedBackend, ServiceSpec, SliceSpec
from cilia.contracts.services import Backend, BackendKey, BackendState, Service, ServiceType
from cilia.model.allocation.catalog import Catalog, key_of, pool_with
from cilia.model.allocation.entry_counts import NO_ENTRIES, EntryCounts, adjust_total, required_entries
from cilia.model.allocation.index import Index, assign
from cilia.model.balancing.services import guards_node_ports
from cilia.runtime.concurrency.time_slice import Steps, drain
from cilia.runtime.net.spans import Span
from services.loadbalancer.state.pods import Pod, Pods
from services.loadbalancer.state.readers import Placement, balancer_class_of, read_placement
from services.loadbalancer.state.remotes import RemoteBackends
from services.loadbalancer.state.topology import Topology
from services.loadbalancer.tables.candidates import BackendCandidates
from services.loadbalancer.tables.capture import CaptureGuard
from services.loadbalancer.tables.conditions import Conditions, ready_condition
from services.loadbalancer.tables.members import Member, members_of, pod_members, remote_members
from services.loadbalancer.tables.quota import RemoteBackendQuota
from services.loadbalancer.tables.redirects import describe_unmatched, resolve_redirect

FROZEN: Final = Service(
    id=0,
    generation=-1,
    type=ServiceType.CLUSTER_IP,
    ports=(),
    cluster_ips=(),
    has_backends=True,
    pending=(
        "the Service can't be read from etcd; until it is applied again or deleted, nodes keep its last state, "
        "and commands that wait for the nodes time out"
    ),
)
"""The row of an unreadable Service. No backends match it, so nodes keep their previous state."""


class ChangedRows(NamedTuple):
    """Rows that changed; None marks a removed row."""

    services: dict[str, Service | None]
    backends: dict[BackendKey, Backend | None]


class ServiceTables:
    """The services and backends tables, and the map entries that they need on each node.

    Attributes:
        outdated: Services whose member lists must be rebuilt.
        suspects: Services that may have marks of backends that no longer exist.
        frozen: Services whose row is FROZEN.
        demand: Entries for local Services and backends. ``quota`` counts remote backends.
        left_out: For each Service, the number of remote backends that do not fit into the maps.
        suspended: For each suspended redirect policy's row, the new owner of its address.
        name_policies: The ClusterNetworkPolicies with ``domainNames`` (:mod:`.dns_capture`).
        cluster_ip_adverts: The BGP advertisements of ClusterIPs. Their selectors need the labels of
            all Services, which are otherwise not sent to the nodes.
    """

    def __init__(self, catalog: Catalog, pods: Pods, topology: Topology, remotes: RemoteBackends) -> None:
        self._catalog, self._pods, self._topology, self._remotes = catalog, pods, topology, remotes
        self.services: dict[str, Service] = {}
        self.backends: dict[BackendKey, Backend] = {}
        self.rosters: dict[str, BackendCandidates] = {}
        self.demands: dict[str, EntryCounts] = {}
        self.demand = NO_ENTRIES
        self.quota = RemoteBackendQuota()
        self.left_out: dict[str, int] = {}
        self.outdated: set[str] = set()
        self.api_servers: dict[str, str] = {}
        """Current and recent API servers: prefix -> address."""
        self.frozen: set[str] = set()
        self.suspects: dict[str, bool] = {}
        self.suspended: dict[str, str] = {}
        self.name_policies: set[str] = set()
        self.cluster_ip_adverts: set[str] = set()
        self.placements: dict[str, Placement] = {}
        """The Services that the loadbalancer has made for gateways."""
        self.conditions = Conditions()
        self.guard = CaptureGuard(catalog)
        self._touched: dict[str, set[str]] = {}
        self._derived = Index[str, str, tuple[tuple[BackendKey, ...], tuple[int, ...]]]()
        self._dependents: list[tuple[int, str, str]] = []

    def drain(self) -> Steps[None]:
        """Free the largest indexes before a reload."""
        for index in (self.rosters, self._derived.groups, self.backends):
            yield from drain(index)

    def mark_dirty(self, service: str, addresses: Iterable[str] = ()) -> None:
        """Mark a Service's row, and its backends at ``addresses``, for recomputation."""
        self._touched.setdefault(service, set()).update(addresses)

    def mark_rows(self, services: Iterable[str]) -> None:
        """Mark the rows of some Services for recomputation."""
        for service in services:
            self.mark_dirty(service)

    def find_serving_nodes(self, service: str) -> set[str]:
        """Return the local nodes that have a ready backend of a Service."""
        rows = (self.backends[key] for keys, _ in self._derived[service].values() for key in keys)
        return {each.node for each in rows if each.state is BackendState.ACTIVE and each.weight and not each.cluster}

    def touch_spans(self, spans: Iterable[Span]) -> None:
        """Mark the rows that depend on the given spans of the topology for recomputation."""
        for span in spans if self._dependents else ():
            start, end = (bisect_left(self._dependents, (point, "", "")) for point in (span.first, span.last + 1))
            for _, service, address in self._dependents[start:end]:
                self.mark_dirty(service, (address,))

    def update_pod(self, old: Pod | None, new: Pod | None) -> None:
        """Apply a changed pod to the member lists of the Services that select it."""
        for pod, move in ((old, BackendCandidates.remove), (new, BackendCandidates.add)):
            if pod is None or not self.rosters:
                continue
            for name in self._pods.services_of(pod[0].identity):
                if name not in self.outdated:
                    for member in pod_members(self.rosters[name].service, pod):
                        self.mark_dirty(name, move(self.rosters[name], member))

    def move_shared(self, name: str, cluster: str, old: SharedBackend | None, new: SharedBackend | None) -> None:
        """Apply a changed remote-cluster backend to its Service's member list."""
        if name in self.rosters and name not in self.outdated:
            for shared, move in ((old, BackendCandidates.remove), (new, BackendCandidates.add)):
                for member in remote_members(self.rosters[name].service, cluster, shared) if shared else ():
                    self.mark_dirty(name, move(self.rosters[name], member))

    def mark_cluster_dirty(self, cluster: str) -> None:
        """Mark the rows of a remote cluster's backends for recomputation."""
        for name in self.quota.ceilings:
            if (queues := self.rosters[name].queues) and (addresses := list(queues.addresses_of(cluster))):
                self.mark_dirty(name, addresses)

    def recompute(self) -> Steps[ChangedRows]:
        """Bring the tables up to date."""
        difference = ChangedRows({}, {})
        if API_SERVICE in self.outdated:
            listed = (each.address for part in self._catalog.slices[API_SERVICE].values() for each in part.backends)
            self.mark_rows(self.guard.set_api_servers({*listed, *self.api_servers.values()}))
        for name in sorted(self.outdated):
            yield from self._rebuild_members(name)
        yield from self._update_quota()
        for name, addresses in self._touched.items():
            for address in sorted(addresses):
                self._derive_backends(name, address, difference.backends)
                yield
            self._derive_service(name, difference.services)
            yield
        self.outdated, self._touched = set(), {}
        return difference

    def _rebuild_members(self, name: str) -> Steps[None]:
        spec, allocation = self._catalog.specs.get(name), self._catalog.allocations.get(name)
        self._pods.set_selector(name, spec if allocation else None)
        self.rosters.pop(name, None)
        self.mark_dirty(name, self._derived[name])
        assign(self.placements, name, placement := read_placement(self._catalog.objects.get(key_of(name))))
        if spec is not None and allocation is not None:
            service = allocation.service
            if placement:
                service = replace(service, gateway_nodes=placement.nodes, gateway_labels=placement.labels)
            candidates = self.rosters[name] = BackendCandidates(name, service)
            slices = [*self._catalog.slices[name].values()]
            if name == API_SERVICE:
                slices.append(lingering_slice(spec, slices, set(self.api_servers.values())))
            for member in members_of(spec, candidates.service, slices, self._pods):
                candidates.add(member)
                yield
            for (cluster, _), shared in self._remotes.backends[name].items() if candidates.queues else ():
                for member in remote_members(candidates.service, cluster, shared):
                    candidates.add(member)
                yield
            self.mark_dirty(name, candidates.members)
        yield

    def _update_quota(self) -> Steps[None]:
        """Update the map usage of changed Services, and give spare capacity to remote backends."""
        for name in self._touched:
            candidates = self.rosters.get(name)
            demand = required_entries(candidates.service, candidates.targets) if candidates else None
            self.demand = adjust_total(self.demand, self.demands.get(name, NO_ENTRIES), demand or NO_ENTRIES)
            assign(self.demands, name, demand)
            if candidates and candidates.queues:
                self.quota.claim(name, candidates.service, candidates.queues, candidates.own)
            else:
                self.quota.release(name)
                self.left_out.pop(name, None)
            yield
        is_new = self.quota.choose_limit(self.demand)
        for name in list(self.quota.ceilings if is_new else filter(self.quota.ceilings.__contains__, self._touched)):
            if queues := self.rosters[name].queues:
                if addresses := queues.set_limit(self.quota.limit_of(name)):
                    self.mark_dirty(name, addresses)
                assign(self.left_out, name, queues.excluded_count or None)
            yield

    def _backend_row(self, candidates: BackendCandidates, member: Member) -> Backend:
        marks = self._catalog.marks[candidates.name]
        if member.cluster:
            return candidates.remote_row(member, marks, self._remotes.draining)
        return candidates.row(member, marks, self._topology)

    def _derive_backends(self, name: str, address: str, changed: dict[BackendKey, Backend | None]) -> None:
        roster = self.rosters.get(name)
        rows = {key: self._backend_row(roster, each) for key, each in roster.at(address).items()} if roster else {}
        points = roster.topology_points(address) if roster else ()
        old_keys, old_points = self._derived[name].get(address, ((), ()))
        for key in (*old_keys, *rows):
            if self.backends.get(key) != (row := rows.get(key)):
                assign(self.backends, key, row)
                changed[key] = row
        if points != old_points:
            for point in old_points:
                del self._dependents[bisect_left(self._dependents, (point, name, address))]
            for point in points:
                insort(self._dependents, (point, name, address))
        self._derived.set(name, address, (tuple(rows), points) if rows else None)

    def _derive_service(self, name: str, changed: dict[str, Service | None]) -> None:
        row = None
        if roster := self.rosters.get(name):
            spec = self._catalog.specs[name]
            row, condition = self.guard.restrict(spec, roster.service, guards_dns=bool(self.name_policies))
            self.conditions.set(key_of(name), condition)
            row = replace(
                row,
                has_backends=bool(self._derived[name]),
                announced_ips=self._announced(row),
                guards_node_ports=guards_node_ports(spec),
            )
            if self.cluster_ip_adverts and row.cluster_ips:
                row = replace(row, labels=tuple(sorted(spec.labels.items())), offers_cluster_ips=True)
            if row.balancer_ips or row.external_ips:
                chosen = row.balancer_class or balancer_class_of(self._catalog.objects[key_of(name)].document)
                row = replace(row, labels=tuple(sorted(spec.labels.items())), balancer_class=chosen)
        elif name in self._catalog.specs or key_of(name) in self._catalog.damaged:
            row = FROZEN
        if self._catalog.redirects[name]:
            row = self._with_redirects(name, row)
        (self.frozen.add if row is FROZEN else self.frozen.discard)(name)
        if self.services.get(name) != row:
            assign(self.services, name, row)
            changed[name] = row
        assign(self.suspects, name, bool(self._catalog.marks[name]) or None)

    def _with_redirects(self, name: str, row: Service | None) -> Service | None:
        """Add its local redirect policies to a row, and update their conditions."""
        policies = [spec for _, spec in sorted(self._catalog.redirects[name].items())]
        for spec in policies:
            if spec.service:
                condition = ready_condition("NoFrontend", describe_unmatched(spec, row))
            elif owner := self.suspended.get(name):
                condition = ready_condition(
                    "Conflict", f"the redirect is suspended, because {spec.address} belongs to {owner}"
                )
            else:
                held = self._catalog.allocations.get(name)
                row = replace(held.service, is_imported=spec.is_imported) if held else None
                condition = ready_condition(
                    "Unreadable",
                    ""
                    if held
                    else "the ID allocated to this redirect policy cannot be read from etcd; apply the policy again",
                )
            self.conditions.set(spec.key, condition)
        if row is None or row is FROZEN:
            return row
        return replace(row, redirects=tuple(resolve_redirect(spec, row) for spec in policies))

    def _announced(self, service: Service) -> tuple[str, ...]:
        pools, public = self._catalog.pools.values(), dict.fromkeys(service.exclusive_ips + service.external_ips)
        return tuple(each for each in public if (pool := pool_with(pools, each)) and pool.spec.announces)


def lingering_slice(spec: ServiceSpec, slices: Collection[SliceSpec], held: Set[str]) -> SliceSpec:
    """Return a slice with the held addresses that the Service's own slices no longer list.

    Unlike a pod, an API server leaves its EndpointSlice without a terminating state, and then
    finishes its requests. Cilia therefore keeps it as an unready backend, for as long as its
    address still belongs to the policy entity ``kube-apiserver``.
    """
    ports = {port.name: port.target or port.port for port in spec.ports if isinstance(port.target, int)}
    for part in slices:
        ports |= part.ports
    gone = held - {backend.address for part in slices for backend in part.backends}
    backends = tuple(ListedBackend(address, state=BackendState.UNREADY) for address in sorted(gone))
    return SliceSpec(name="", service=spec.name, ports=ports, backends=backends, is_imported=True)
