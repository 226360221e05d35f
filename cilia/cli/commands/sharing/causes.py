"""Finds the reasons why a Service lacks backends of remote clusters. No I/O.

A remote cluster exports its backends, but not its Service definitions. If it exports no backend,
the reason can therefore be found only if the user has access to that cluster too.
"""

from collections.abc import Iterable, Iterator, Mapping
from enum import StrEnum
from typing import NamedTuple

from msgspec import Struct

from cilia.client.formatting import count
from cilia.client.mesh import remotes_of
from cilia.contracts.mesh import Reach
from cilia.contracts.mesh_service import MeshReport, RemoteReport
from cilia.contracts.protocols import protocol_name
from cilia.contracts.services import BackendState, Service
from cilia.contracts.sharing import Offer, Sharing
from cilia.model.balancing.annotations import CLUSTERS, GLOBAL, SHARED
from cilia.runtime.net.spans import family_of
from cilia.runtime.text.lists import join_few


class Cause(StrEnum):
    """Why remote backends are missing; see docs/reference/services.md."""

    PORT_MISMATCH = "port-mismatch"
    PORT_MISSING = "port-missing"
    FAMILY_MISMATCH = "family-mismatch"
    FAMILY_MISSING = "family-missing"
    NO_SERVICE = "no-service"
    NOT_GLOBAL = "not-global"
    NOT_SHARED = "not-shared"
    NOT_EXPORTED = "not-exported"
    NOT_ALLOWED = "not-allowed"
    NO_BACKENDS = "no-backends"
    NOT_READY = "not-ready"
    MARKED = "marked"
    LEFT_OUT = "left-out"
    REFUSED = "refused"
    NOT_CONNECTED = "not-connected"
    UNREACHABLE = "unreachable"
    LOCAL_POLICY = "local-policy"
    NOT_RECEIVED = "not-received"


class MissingBackends(Struct, frozen=True):
    """A reason why some or all backends of a remote cluster get no new flows."""

    cluster: str
    """Empty if the reason applies to all remote clusters."""
    cause: Cause
    detail: str
    """The reason in words, and what to do."""


class ClusterView(NamedTuple):
    """A cluster's Services, and the report of its mesh component if that responds."""

    services: Mapping[str, Sharing]
    mesh: MeshReport | None


Reason = tuple[Cause, str]


def find_causes(name: str, ours: ClusterView, others: Mapping[str, ClusterView]) -> Iterator[MissingBackends]:
    """Yield the reasons for one local Service. ``others`` has the clusters that were queried."""
    sharing, remotes = ours.services[name], remotes_of(ours.mesh) if ours.mesh else {}
    choices = sharing.service.balancing
    for reason in _check_service(sharing, ours.mesh):
        yield MissingBackends("", *reason)
    if not choices.is_global:
        return
    expected = set(choices.clusters or remotes) - {ours.mesh.membership.name} if ours.mesh else set()
    for cluster in sorted({*expected, *sharing.offers}):
        offer, remote = sharing.offers.get(cluster), remotes.get(cluster)
        if choices.clusters and cluster not in choices.clusters:
            reasons = [
                (Cause.NOT_ALLOWED, f"the annotation {CLUSTERS} omits {cluster}; add that cluster to use its backends")
            ]
        elif ours.mesh and (broken := _check_connection(cluster, remote, offer)):
            reasons = [broken]
        else:
            reasons = [*_check_refusals(name, cluster, remote)]
            if offer:
                reasons += [
                    *_check_ports(sharing.service, cluster, offer),
                    *_check_families(sharing.service, cluster, offer),
                ]
                reasons += _check_states(name, cluster, offer, is_explained=bool(reasons))
            elif not reasons:
                reasons = [_check_exporter(name, cluster, others.get(cluster))]
        yield from (MissingBackends(cluster, *reason) for reason in reasons)


def has_remote_backends(sharing: Sharing) -> bool:
    """Return True if a backend of a remote cluster is in rotation."""
    return any(offer.serving for offer in sharing.offers.values())


def _check_service(sharing: Sharing, mesh: MeshReport | None) -> Iterator[Reason]:
    choices = sharing.service.balancing
    if not choices.is_global:
        if names := join_few(sorted(sharing.offers)):
            yield Cause.NOT_GLOBAL, f"the Service is not global; set {GLOBAL}: 'true' to use the backends of {names}"
        return
    if mesh is None:
        yield Cause.UNREACHABLE, "the mesh component does not respond; see docs/guides/mesh.md to start it"
    elif not mesh.remotes and not choices.clusters:
        yield Cause.NOT_CONNECTED, "no remote cluster is connected; 'cilia mesh connect' adds one"
    elif set(choices.clusters) == {mesh.membership.name}:
        yield Cause.NOT_ALLOWED, f"{CLUSTERS} names only the local cluster; list the remote clusters there"
    for side, is_local in (("internal", choices.internal_local), ("external", choices.external_local)):
        if is_local:
            yield (
                Cause.LOCAL_POLICY,
                f"{side}TrafficPolicy is Local; set it to Cluster to send {side} clients to other clusters",
            )


def _check_connection(cluster: str, remote: RemoteReport | None, offer: Offer | None) -> Reason | None:
    connect = f"'cilia mesh connect {cluster}'"
    if remote is None:
        return Cause.NOT_CONNECTED, f"{cluster} is not connected; run {connect}, or correct {CLUSTERS}"
    if remote.remote.leave_seconds:
        return Cause.NOT_CONNECTED, f"{cluster} was disconnected and is draining; {connect} connects it again"
    status = remote.standing
    if status.reach is Reach.READY or (offer and not status.is_draining):
        return None
    state = f"{status.reach} and draining" if status.is_draining else status.reach
    return Cause.UNREACHABLE, f"{cluster} is {state}; {status.reason or 'see cilia mesh status'}"


def _check_refusals(name: str, cluster: str, remote: RemoteReport | None) -> Iterator[Reason]:
    prefix = f"backends/{name}/"
    if remote and (rows := [each.removeprefix(prefix) for each in remote.refusals if each.startswith(prefix)]):
        yield Cause.REFUSED, f"backends of {cluster} were refused, such as {rows[0]}; see 'cilia mesh status'"


def _check_ports(service: Service, cluster: str, offer: Offer) -> Iterator[Reason]:
    ports = [(port.name, port.protocol) for port in service.ports]
    missing, spare = [each for each in ports if each not in offer.ports], set(offer.ports).difference(ports)
    if not missing or not service.cluster_ips:  # a headless Service lists all backends
        return
    text = f"{cluster} has no backend for port {_format_ports(missing)}"
    if spare:
        advice = "give the port the same name and protocol in both clusters"
        yield Cause.PORT_MISMATCH, f"{text}, only for {_format_ports(sorted(spare))}; {advice}"
    else:
        yield Cause.PORT_MISSING, f"{text}; add the port to the Service in {cluster}, or check its targetPort there"


def _format_ports(ports: Iterable[tuple[str, int]]) -> str:
    return join_few(f"{repr(name) if name else '(unnamed)'}/{protocol_name(protocol)}" for name, protocol in ports)


def _check_families(service: Service, cluster: str, offer: Offer) -> Iterator[Reason]:
    families = set(map(family_of, service.cluster_ips))
    cause = Cause.FAMILY_MISMATCH if families.isdisjoint(offer.families) else Cause.FAMILY_MISSING
    for family in families.difference(offer.families):
        yield cause, f"{cluster} has no IPv{family} backend; give the Service the same ipFamilies in both clusters"


def _check_states(name: str, cluster: str, offer: Offer, *, is_explained: bool) -> Iterator[Reason]:
    if offer.left_out:
        text = f"the nodes' BPF maps have no space for {count(offer.left_out, 'backend')} of {cluster}"
        yield Cause.LEFT_OUT, f"{text}; use fewer remote backends, for example with {CLUSTERS}"
    if offer.serving:
        return
    if offer.marked:
        advice = f"'cilia service mark {name} {cluster}/POD --state active --weight 100' restores one"
        yield Cause.MARKED, f"backends of {cluster} were taken out of rotation locally; {advice}"
    elif offer.states:
        states = (f"{n} {'with weight 0' if each == BackendState.ACTIVE else each}" for each, n in offer.states.items())
        advice = f"check the pods that 'cilia service get {name}' lists in {cluster}"
        yield Cause.NOT_READY, f"{cluster} has no ready backend ({', '.join(states)}); {advice}"
    elif not offer.left_out and not is_explained:
        text = f"other backends of the Service already have the addresses that {cluster} shares"
        yield Cause.LEFT_OUT, f"{text}; remove those addresses from the local Service and its EndpointSlices"


def _check_exporter(name: str, cluster: str, theirs: ClusterView | None) -> Reason:
    if theirs is None:
        advice = "check there that the Service exists, is global, shared and exported, and has backends"
        return Cause.NOT_RECEIVED, f"{cluster} shares no backend; {advice}"
    if (sharing := theirs.services.get(name)) is None:
        return Cause.NO_SERVICE, f"{cluster} has no Service {name}; apply it there with the same namespace and name"
    if not sharing.service.balancing.is_global:
        return Cause.NOT_GLOBAL, f"the Service is not global in {cluster}; set {GLOBAL}: 'true' there"
    if not sharing.service.balancing.is_shared:
        return Cause.NOT_SHARED, f"the Service is not shared in {cluster}; set {SHARED}: 'true' there"
    if not sharing.local:
        return (
            Cause.NO_BACKENDS,
            f"{cluster} has no backend of its own; if it should, check the selector and pods there",
        )
    return _check_export(name.partition("/")[0], cluster, theirs.mesh)


def _check_export(namespace: str, cluster: str, mesh: MeshReport | None) -> Reason:
    if mesh and mesh.export_namespaces and namespace not in mesh.export_namespaces:
        advice = "add it to the mesh setting export_namespaces there"
        return Cause.NOT_EXPORTED, f"{cluster} does not export the namespace {namespace}; {advice}"
    if mesh and mesh.export_selector:
        advice = "label the backend pods, or change the mesh setting export_selector there"
        return Cause.NOT_EXPORTED, f"{cluster} exports only pods that match {mesh.export_selector!r}; {advice}"
    return Cause.NOT_RECEIVED, f"the backends of {cluster} have not arrived; see 'cilia mesh status' in both clusters"
