"""Stateless request handlers of the identity component: validate, execute in etcd, and reply."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from ipaddress import AddressValueError, IPv4Address, IPv6Address
from operator import attrgetter
from typing import Final

import msgspec

from cilia.bus.rpc.calls import Calls
from cilia.contracts import identity_service
from cilia.contracts.flow_events import labels_in_flows
from cilia.contracts.gateway_labels import GATEWAY_KEY, INGRESS, gateway_of
from cilia.contracts.identities import Reserved
from cilia.contracts.identity_service import (
    Allocated,
    AllocateIdentity,
    AllocatePrefixes,
    CheckOwners,
    EndpointSearch,
    LocatePods,
    OwnersChanged,
    PodsLocated,
    Published,
    PublishEndpoint,
    ReleaseIdentity,
    WithdrawEndpoint,
)
from cilia.contracts.ids import EndpointId, Identity, Incarnation, NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.labels import (
    CLUSTER,
    DEFAULT_SOURCE,
    NAME_OF_NAMESPACE,
    NAMESPACE,
    NAMESPACE_LABELS,
    BadLabel,
    Labels,
    canonical,
    from_canonical,
    named_port_labels,
    parse_labels,
)
from cilia.contracts.messages import Revised
from cilia.contracts.names import (
    LABEL_IN_WORDS,
    OWNER_IN_WORDS,
    SUBDOMAIN_IN_WORDS,
    TEXT_IN_WORDS,
    is_label,
    is_owner,
    is_subdomain,
    is_text,
)
from cilia.contracts.node_addresses import Criterion
from cilia.contracts.pod_criteria import NETWORK_KEYS, PodCriterion
from cilia.contracts.pod_names import MAX_NAMES, NAME_IN_WORDS, find_membership_problem, is_dns_name
from cilia.contracts.tables import NOBODY, Endpoint
from cilia.model.label_filter import LabelFilter
from cilia.model.policy.engine.rules import parse_prefix
from cilia.runtime.concurrency.time_slice import Steps, run_sliced
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import Etcd, Op, Txn, put
from cilia.store.replica.barrier import Barrier
from services.identity.address_labels import prefix_labels
from services.identity.address_writer import reserve_criteria
from services.identity.allocator import Allocator
from services.identity.cache import IdentityCache
from services.identity.criteria import read_pod_criterion
from services.identity.endpoints import EndpointIndex
from services.identity.errors import BadField
from services.identity.labeller import given_labels, omitted_labels
from services.identity.member import Blocks, Member
from services.identity.numbers import reserved_identity
from services.identity.recovery import delay_during_recovery, delay_until_registered
from services.identity.relabelling import hold_criteria

WORKLOAD_SOURCES: Final = frozenset({DEFAULT_SOURCE, "container"})
"""The label sources that a workload's own labels and its namespace's labels may have."""

MAX_NAMED_PORTS: Final = 256
"""Maximum number of named ports of a pod."""

WORKLOAD_RESERVED: Final = frozenset({Reserved.INIT.label, Reserved.HEALTH.label})
PAGE_BYTES: Final = 400_000
MAX_MATCHES: Final = 20_000
"""Number of matches above which the caller reads the table, because each page searches again."""
ROWS_PER_STEP: Final = 1000
_SORT_KEY: Final = attrgetter("node", "id")


@dataclass(frozen=True, slots=True)
class Requests:
    """The request handlers of the identity component."""

    etcd: Etcd
    keys: Keys
    allocator: Allocator
    cidrs: Allocator
    """Allocator of the identities of prefixes."""
    cache: IdentityCache
    sequence: Callable[[], int]
    """Returns the etcd revision that the cache has reached."""
    barrier: Barrier | None = None

    @property
    def calls(self) -> Calls:
        """The request handlers by name, for :func:`cilia.bus.rpc.calls.serve`."""
        return {
            **identity_service.IDENTITY_ALLOCATE.handled_by(self.allocate),
            **identity_service.IDENTITY_PREFIXES.handled_by(self.prefixes),
            **identity_service.IDENTITY_RELEASE.handled_by(self.release),
            **identity_service.IDENTITY_PUBLISH.handled_by(self.publish),
            **identity_service.IDENTITY_WITHDRAW.handled_by(self.withdraw),
            **identity_service.IDENTITY_LOCATE.handled_by(self.locate),
            **identity_service.IDENTITY_OWNERS.handled_by(self.check_owners),
        }

    async def allocate(self, request: AllocateIdentity) -> Allocated:
        """Return the identity of a label set. The holder references it until it calls
        ``release``.
        """
        labels = identity_relevant_labels(self.cache.criteria.labeller.filter, request.labels)
        check_holder(request.holder)

        def refer(identity: Identity) -> Op:
            return put(self.keys.identity_ref(identity, request.holder), b"")

        reserved = reserved_identity(labels)
        if reserved is not None:
            return Allocated(reserved, Revision((await self.etcd.txn(Txn((), (refer(reserved),)))).revision))
        return Allocated(*await self.allocator.allocate(canonical(labels), refer))

    async def publish(self, request: PublishEndpoint) -> Published:
        """Allocate an endpoint's identity and write its row, in one transaction.

        The endpoint's node must be registered, and must own the endpoint's addresses.
        """
        row = request.endpoint
        check_endpoint(row)
        self._choose_labels(request, keeps_identity=False)  # an invalid request must not wait
        if self.barrier and row.is_on_cilium:  # the recovery waits for these rows
            await delay_until_registered(self.barrier)
        elif self.barrier and not row.identity:
            await delay_during_recovery(self.barrier, lambda: row.node in self.cache.absent)
        may_be_lost = bool(row.identity) and self.may_lack_identities(row.node, request.incarnation)
        labels = self._choose_labels(request, keeps_identity=may_be_lost)
        ignored = omitted_labels(request.labels, labels)
        addresses = [address for address in (row.ipv4, row.ipv6) if address]
        blocks = self.allocator.cache.blocks.get(row.node, Blocks())
        member = Member(self.keys, row.node, request.incarnation, addresses, blocks)

        def with_identity(identity: Identity) -> Endpoint:
            is_moving = row.identity != identity and not (may_be_lost or row.is_on_cilium)
            twin = row.identity if is_moving and self._is_twin(row.identity, request.labels) else Identity(0)
            return msgspec.structs.replace(row, identity=identity, omitted_labels=ignored, twin_identity=twin)

        def write(identity: Identity) -> Op:
            value = msgspec.json.encode(with_identity(identity))
            return put(self.keys.endpoint(row.node, row.id), value)

        identity, other = reserved_identity(labels), ""
        if identity is not None:
            revision = await self.write_rows((write(identity),), member)
        else:
            named = canonical(labels | named_port_labels(row.named_ports))
            if may_be_lost:
                other = await self.allocator.reinstate(named, row.identity)
            identity, revision = await self.allocator.allocate(named, write, member)
        displaced_by = tuple(sorted(map(str, from_canonical(other)))) if other else ()
        return Published(with_identity(identity), revision, displaced_by, ignored, tuple(sorted(map(str, labels))))

    def _choose_labels(self, request: PublishEndpoint, *, keeps_identity: bool) -> Labels:
        """Return the labels of a pod's identity, without those of its named ports.

        Args:
            keeps_identity: etcd may lack the selectors for which the pod's identity has its labels.
        """
        labeller = self.cache.criteria.labeller
        labels = labeller.with_networks(identity_relevant_labels(labeller.filter, request.labels), request.endpoint)
        if keeps_identity and request.identity_labels:
            previous = read_labels(request.identity_labels, may_have_networks=True)
            if self.could_have(previous, request.labels):
                labels = previous
        reject_spoofed_labels(labels, request.endpoint)
        return labels

    def _is_twin(self, identity: Identity, texts: tuple[str, ...]) -> bool:
        """Return True if a pod can have had an identity, so that its node may still use it."""
        stored = None if identity in self.cache.strays else self.cache.identities.get(identity)
        return stored is not None and given_labels(from_canonical(stored)) <= read_labels(texts)

    def could_have(self, identity: Labels, texts: tuple[str, ...]) -> bool:
        """Return True if some criteria give a pod with the labels ``texts`` an identity."""
        required = identity_relevant_labels(self.cache.criteria.rules, texts)
        return required <= given_labels(identity) <= read_labels(texts)

    def may_lack_identities(self, node: NodeName, incarnation: Incarnation) -> bool:
        """Return True if etcd may have lost the identities that a node's running pods have."""
        if self.barrier is None:
            return False
        is_row_unknown = self.sequence() < incarnation and self.barrier.is_rebuilt
        return self.barrier.is_recovering or node in self.cache.absent or is_row_unknown

    async def locate(self, request: LocatePods) -> PodsLocated:
        """Return the current and recent pods of addresses, as far as this replica knows."""
        if request.search is not None:
            if request.addresses:
                raise BadField(
                    "addresses",
                    request.addresses[0],
                    "a request can look up pods by address or search by name, but not both",
                )
            return await run_sliced(search_endpoints(self.cache.endpoints, request.search))
        pods, history = tuple(self.cache.endpoints.by_addresses(request.addresses)), self.cache.history
        ages = {address: round(age, 4) for address in request.addresses if (age := history.age(address)) is not None}
        previous = tuple(pod for address in set(request.addresses) for pod in history.previous(address))
        identities = {pod.identity for pod in pods} | {pod.endpoint.identity for pod in previous}
        return PodsLocated(pods, {each: _shown(self.cache.labels_of(each)) for each in identities}, ages, previous)

    async def check_owners(self, request: CheckOwners) -> OwnersChanged:
        """Return the addresses whose owners differ from those in the request.

        Raises:
            Unavailable: This replica has not reached the caller's revision.
        """
        if self.sequence() < request.at_least:
            raise Unavailable("identity", f"this replica has not reached etcd revision {request.at_least} yet")
        changed, believed = tuple(self.cache.endpoints.changed_owners(request.owners)), dict(request.owners)
        reused = (address for address, owner in changed if believed[address] and owner != NOBODY)
        ages = ((address, self.cache.history.minimum_age(address)) for address in reused)
        return OwnersChanged(changed, {address: round(age, 4) for address, age in ages if age is not None})

    async def prefixes(self, request: AllocatePrefixes) -> Revised:
        """Allocate identities for the prefixes and nodes of a policy that is about to be stored."""
        wanted, pod_criteria = (
            sorted(map(prefix_labels, request.prefixes)),
            [*map(_read_criterion, request.pod_criteria)],
        )
        reserved = await asyncio.gather(*map(self.cidrs.reserve, wanted))  # concurrent transactions are batched
        of_nodes = await reserve_criteria(self.etcd, self.keys, self.cache, map(Criterion._make, request.node_criteria))
        of_pods = await hold_criteria(self.allocator, filter(self.cache.criteria.is_relevant, pod_criteria))
        return Revised(max([of_nodes, of_pods, *(revision for _, revision in reserved)]))

    async def release(self, request: ReleaseIdentity) -> Revised:
        """Delete a holder's reference to an identity. A missing reference is not an error."""
        check_holder(request.holder)
        return await self._remove(self.keys.identity_ref(request.identity, request.holder))

    async def withdraw(self, request: WithdrawEndpoint) -> Revised:
        """Delete an endpoint's row. A missing row is not an error."""
        check_node("node", request.node)
        return await self._remove(self.keys.endpoint(request.node, EndpointId(request.id)))

    async def write_rows(self, rows: Sequence[Op], member: Member) -> Revision:
        """Write endpoints, provided that their node is registered and owns their addresses."""
        while True:
            outcome = await self.etcd.txn(Txn(member.conditions, rows, (member.read,)))
            if outcome.succeeded:
                return Revision(outcome.revision)
            member.update_blocks(outcome)

    async def _remove(self, key: str) -> Revised:
        return Revised(Revision(await self.etcd.delete(key)))


def _read_criterion(text: str) -> PodCriterion:
    try:
        return read_pod_criterion(text)
    except ValueError as error:
        raise BadField("pod_criteria", text, f"must be <kind>/<namespace>/<value>: {error}") from error


@lru_cache(maxsize=4096)
def _shown(labels: str) -> tuple[str, ...]:
    return labels_in_flows(map(str, from_canonical(labels)))


@lru_cache(maxsize=4096)
def identity_relevant_labels(label_filter: LabelFilter, texts: tuple[str, ...]) -> Labels:
    """Parse a request's labels, and return those that are identity-relevant.

    The result is cached, because all pods of a Deployment have the same labels.

    Raises:
        BadField: The labels are invalid (see :func:`read_labels`), or none is identity-relevant.
    """
    labels = label_filter.identity_labels(read_labels(texts))
    if not labels:
        raise BadField(
            "labels",
            ",".join(texts),
            "none of the labels is identity-relevant: the label filter (setting 'labels') excludes them all",
        )
    return labels


def read_labels(texts: Iterable[str], *, may_have_networks: bool = False) -> Labels:
    """Parse a request's labels.

    Raises:
        BadField: A label is malformed or names a cluster, a key has two values, or the list is
            empty.
    """
    try:
        labels = parse_labels(texts)
    except BadLabel as error:
        raise BadField("labels", error.text, str(error)) from error
    if not labels:
        raise BadField("labels", "", "an identity needs at least one label")
    for label in labels:
        if label.key == CLUSTER:  # a selector without a source matches them all
            raise BadField("labels", str(label), "this label is reserved for identities of remote clusters")
        if label.key in NETWORK_KEYS.values() and not (may_have_networks and _is_prefix(label.value)):
            raise BadField("labels", str(label), "this label is reserved for the networks that policies name")
    return labels


def _is_prefix(text: str) -> bool:
    try:
        return str(parse_prefix(text)) == text
    except ValueError:
        return False


def reject_spoofed_labels(labels: Labels, row: Endpoint) -> None:
    """Reject labels with which an endpoint could impersonate another namespace or a non-workload.

    A gateway's replica has the labels of its Gateway's namespace, wherever its pod runs.

    Raises:
        BadField: A label has a source that workloads may not use, or names another namespace.
    """
    gateway = gateway_of(labels) if INGRESS in labels else ""
    namespace = gateway.partition("/")[0] or row.namespace
    for label in sorted(labels - {INGRESS} if gateway else labels):
        if label.key == GATEWAY_KEY and not gateway:
            raise BadField("labels", str(label), "this label is reserved for the replicas of gateways")
        if label.source not in WORKLOAD_SOURCES and str(label) not in WORKLOAD_RESERVED:
            raise BadField("labels", str(label), "this label source is not allowed for workloads")
        if label.key in (NAMESPACE, NAMESPACE_LABELS + NAME_OF_NAMESPACE) and label.value != namespace:
            raise BadField(
                "labels",
                str(label),
                f"this label names another namespace; the endpoint's namespace is {namespace!r}",
            )


def check_holder(holder: str) -> None:
    """Check that a holder's name can be the last segment of an etcd key.

    Raises:
        BadField: The name is invalid.
    """
    if not holder or "/" in holder or not is_text(holder):
        raise BadField(
            "holder", holder, f"the name of the client that holds an identity must be {TEXT_IN_WORDS}, without '/'"
        )


def check_node(field: str, node: str) -> None:
    """Validate a node name.

    Raises:
        BadField: The name is not a DNS label.
    """
    if not is_label(node):
        raise BadField(field, node, f"a node name must consist of {LABEL_IN_WORDS}")


def _check_names(row: Endpoint) -> None:
    if row.namespace and not is_label(row.namespace):
        raise BadField("endpoint.namespace", row.namespace, f"a namespace must consist of {LABEL_IN_WORDS}")
    if row.name and not is_subdomain(row.name):
        raise BadField("endpoint.name", row.name, f"an endpoint name must consist of {SUBDOMAIN_IN_WORDS}")
    if problem := row.membership and find_membership_problem(row.membership):
        raise BadField("endpoint.membership", *problem)
    if row.owner and not is_owner(row.owner):
        raise BadField("endpoint.owner", row.owner, f"the workload that owns an endpoint must be {OWNER_IN_WORDS}")


def check_endpoint(row: Endpoint) -> None:
    """Validate an endpoint's row before it is distributed to the nodes.

    Raises:
        BadField: A field is invalid. The error names it.
    """
    check_node("endpoint.node", row.node)
    _check_names(row)
    if len(row.named_ports) > MAX_NAMED_PORTS:
        raise BadField(
            "endpoint.named_ports", str(len(row.named_ports)), f"at most {MAX_NAMED_PORTS} named ports are allowed"
        )
    for name, protocol, port in row.named_ports:  # each becomes a label, in which ";" would begin another
        if not (is_label(name.lower()) and is_label(protocol.lower()) and 1 <= port <= 65_535):
            reason = f"name and protocol must consist of {LABEL_IN_WORDS}; the port must be 1 to 65535"
            raise BadField("endpoint.named_ports", f"{name}/{protocol}/{port}", reason)
    if len(row.dns_names) > MAX_NAMES or not all(map(is_dns_name, row.dns_names)):
        raise BadField(
            "endpoint.dns_names", ",".join(row.dns_names), f"expected up to {MAX_NAMES} DNS names of {NAME_IN_WORDS}"
        )
    if not 1 <= row.id <= 65_535:
        raise BadField("endpoint.id", str(row.id), "an endpoint ID must be 1 to 65535")
    for field, address, kind in (("ipv4", row.ipv4, IPv4Address), ("ipv6", row.ipv6, IPv6Address)):
        if not address and (row.ipv4 or row.ipv6):
            continue
        if "%" in address:  # the ipaddress module accepts any text as a zone
            raise BadField(f"endpoint.{field}", address, "the address must not have an IPv6 zone")
        try:
            kind(address)
        except AddressValueError as error:
            raise BadField(f"endpoint.{field}", address, str(error)) from error


# Finds endpoints by namespace and name, so that the CLI need not download them all.


def search_endpoints(index: EndpointIndex, search: EndpointSearch) -> Steps[PodsLocated]:
    """Return one page of the matching endpoints, ordered by node and ID."""
    rows, found = index.in_namespace(search.namespace), list[Endpoint]()
    for first in range(0, len(rows), ROWS_PER_STEP):
        found += filter(search.matches, rows[first : first + ROWS_PER_STEP])
        if len(found) > MAX_MATCHES:
            return PodsLocated(())
        yield
    found.sort(key=_SORT_KEY)
    size = 0
    for count, row in enumerate(found):
        if size > PAGE_BYTES:
            return PodsLocated(tuple(found[:count]), total=index.count, has_more=True)
        size += len(msgspec.json.encode(row))
    return PodsLocated(tuple(found), total=index.count)
