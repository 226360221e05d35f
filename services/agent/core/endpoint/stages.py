"""Computes the stages of an endpoint's lifecycle, and what to restore after a restart. No I/O.

::

    create   record -+-> link, programs ----+-> slot, cilia_endpoints, ipcache -> policy enforced
                     +-> row, identity -----+
    delete   cilia_endpoints, ipcache -> link, flows -> row withdrawn -> address, record

In the diagram, ``record`` is the endpoint's state file, ``row`` is its entry in the control plane,
and ``slot`` is the index of its identity's policy in the BPF maps. The record is written first and
removed last, so an endpoint without a record has no kernel state. All packets of a pod are dropped
until its policy is programmed.
"""

from collections.abc import Iterable, Mapping
from enum import Enum, auto

from msgspec.structs import replace

from cilia.contracts.agent import CreateEndpoint, EndpointState, LabelEndpoint
from cilia.contracts.gateway_labels import GATEWAY_NAME_KEY, replica_labels
from cilia.contracts.ids import EndpointId
from cilia.contracts.labels import parse_labels, security_labels, split_workload
from cilia.contracts.networks import has_isolation, network_labels
from cilia.runtime.errors import Unavailable
from services.agent.base.errors import EndpointConflict, NameTaken
from services.agent.core.endpoint.store import Pod
from services.agent.core.endpoint.veth import PodLink
from services.agent.core.node.pool import Addresses


class CreatePod(CreateEndpoint, frozen=True):
    """Request with the fields that only a Kubernetes Pod can supply. No call decodes it."""

    probe_ports: tuple[int, ...] | None = None


class CreateReplica(CreatePod, frozen=True):
    """Request to connect a gateway's replica. No call decodes it, so only the agent can make one.

    Of its ``labels``, only the Gateway's name counts.
    """

    gateway: str = ""
    is_unready: bool = False


class RestoreAction(Enum):
    """Treatment of a recorded endpoint by a restarted agent."""

    KEEP = auto()
    """The link exists, so the endpoint is kept as it is."""
    CONNECT = auto()
    """The link is gone. Recreate it if the pod still exists."""
    DISCONNECT = auto()
    """A previous agent began to disconnect the pod, or the machine has rebooted.

    After a reboot, any namespace at the pod's path belongs to another pod.
    """


def choose_restore_action(pod: Pod, ifindex: int, boot: str) -> RestoreAction:
    """Decide how to restore a recorded endpoint.

    Args:
        ifindex: Current index of the device named ``pod.host_interface``; 0 if it is missing.
        boot: The machine's current boot ID.
    """
    if pod.disconnecting or pod.boot not in ("", boot):
        return RestoreAction.DISCONNECT
    return RestoreAction.KEEP if ifindex and ifindex == pod.ifindex else RestoreAction.CONNECT


def state_of(pod: Pod, *, in_force: bool) -> EndpointState:
    """Return an endpoint's state.

    Args:
        in_force: Whether any revision of its identity's policy is enforced.
    """
    if pod.disconnecting:
        return EndpointState.DISCONNECTING
    if not pod.identity:
        return EndpointState.WAITING_FOR_IDENTITY
    return EndpointState.READY if in_force and not pod.is_blocked else EndpointState.WAITING_FOR_POLICY


def replica_security_labels(
    gateway: str, labels: Mapping[str, str], namespace_labels: Mapping[str, str]
) -> tuple[str, ...]:
    """Return the security labels of a gateway's replica, sorted.

    Raises:
        BadLabel: A label is invalid.
    """
    found = tuple(sorted(map(str, replica_labels(gateway, namespace_labels, labels.get(GATEWAY_NAME_KEY, "")))))
    parse_labels(found)
    return found


def requested_labels(request: CreateEndpoint) -> tuple[str, ...]:
    """Return the security labels of a new endpoint, sorted.

    Raises:
        BadLabel: A label is invalid.
    """
    if isinstance(request, CreateReplica):
        return replica_security_labels(request.gateway, request.labels, request.namespace_labels)
    return security_labels(request.namespace, request.labels, request.namespace_labels, request.service_account)


def with_networks(labels: tuple[str, ...], source: Iterable[str]) -> tuple[str, ...]:
    """Return security labels whose Docker networks are those among the labels ``source``."""
    return tuple(sorted(set(labels) - network_labels(labels) | network_labels(source)))


def update_pod(pod: Pod, request: CreateEndpoint) -> Pod:
    """Apply the fields that a repeated request may replace.

    Docker reveals aliases after the start, and can change networks. Stored pods may lack an owner.
    """
    pod = replace(pod, aliases=request.aliases or pod.aliases, owner=request.owner or pod.owner)
    if request.membership is None:
        return pod
    labels = with_networks(pod.labels, request.membership.labels)
    return replace(pod, membership=request.membership, labels=labels, audit=pod.audit and not has_isolation(labels))


def inherit_settings(pod: Pod, siblings: Iterable[Pod]) -> Pod:
    """Give a container's new link the labels and the audit mode of its other links.

    Otherwise joining a network would undo ``cilia endpoint relabel``, such as a quarantine.
    """
    for sibling in siblings:
        if sibling.full_name == pod.full_name:
            labels = with_networks(sibling.labels, pod.labels)
            return replace(pod, labels=labels, audit=sibling.audit and not has_isolation(labels))
    return pod


def patch_labels(pod: Pod, request: LabelEndpoint) -> tuple[str, ...]:
    """Return the security labels of a pod after applying a patch.

    Raises:
        BadLabel: A label is invalid.
    """
    own, of_namespace = split_workload(pod.labels)
    own = _merge({} if request.replace else own, request.labels)
    return security_labels(pod.namespace, own, _merge(of_namespace, request.namespace_labels))


def _merge(labels: Mapping[str, str], patch: Mapping[str, str | None]) -> dict[str, str]:
    return {key: value for key, value in {**labels, **patch}.items() if value is not None}


def host_interface(endpoint: EndpointId) -> str:
    """Return the name of the host's end of an endpoint's link."""
    return f"lxc{endpoint}"


def new_pod(
    endpoint: EndpointId,
    request: CreateEndpoint,
    *,
    labels: tuple[str, ...],
    addresses: Addresses,
    gateways: Addresses,
    mac: str,
    netns_cookie: int,
    boot: str,
) -> Pod:
    """Build the record of a new endpoint."""
    return Pod(
        id=endpoint,
        namespace=request.namespace,
        name=request.name,
        netns=request.netns,
        interface=request.interface,
        host_interface=host_interface(endpoint),
        is_unready=isinstance(request, CreateReplica) and request.is_unready,
        mac=mac,
        ipv4=addresses.ipv4,
        ipv6=addresses.ipv6,
        gateway=gateways.ipv4 if addresses.ipv4 else "",
        gateway_ipv6=gateways.ipv6 if addresses.ipv6 else "",
        labels=with_networks(labels, request.membership.labels) if request.membership else labels,
        named_ports=request.named_ports,
        probe_ports=request.probe_ports if isinstance(request, CreatePod) else None,
        netns_cookie=netns_cookie,
        boot=boot,
        attachment=request.attachment,
        ingress_rate=request.ingress_rate,
        egress_rate=request.egress_rate,
        uid=request.uid,
        host_ports=request.host_ports,
        aliases=request.aliases,
        owner=request.owner,
        membership=request.membership,
    )


def key_of(request: CreateEndpoint) -> str:
    """Return the key of the requested endpoint."""
    return request.attachment or f"{request.namespace}/{request.name}"


def check_repeated_create(pod: Pod, request: CreateEndpoint) -> None:
    """Check that a creation request matches the existing endpoint with the same key.

    Raises:
        Unavailable: The existing endpoint is still being removed.
        NameTaken: The existing endpoint belongs to another pod.
        EndpointConflict: The pod is the same, but its addresses or labels differ.
    """
    if pod.disconnecting:
        raise Unavailable("identity", f"the previous endpoint {pod.full_name} is still being removed")
    is_other_device = pod.interface != request.interface and not request.membership  # Docker names its devices
    if pod.netns != request.netns or is_other_device or pod.uid != request.uid:
        raise NameTaken(pod.key, pod.netns)
    if not set(request.addresses) <= set(pod.addresses):
        raise EndpointConflict(pod.key, "addresses", ",".join(filter(None, pod.addresses)))
    wanted = requested_labels(request)
    # A container can get more labels after creation.
    if wanted != with_networks(pod.labels, ()) and not pod.attachment:
        own, _ = split_workload(pod.labels)
        raise EndpointConflict(pod.key, "labels", ",".join(map("=".join, own.items())))


def pending_step(pod: Pod) -> str:
    """Describe the step at which the creation of an endpoint timed out."""
    return f"applying the policy of identity {pod.identity}" if pod.identity else "setting up the link and identity"


def desired_link(pod: Pod, mtu_bytes: int, staging_netns: str = "") -> PodLink:
    """Return the desired configuration of a pod's link."""
    return PodLink(
        netns=pod.netns,
        interface=pod.interface,
        mac=pod.mac,
        gateways=pod.gateways,
        host_interface=pod.host_interface,
        mtu_bytes=mtu_bytes,
        ingress_rate=pod.ingress_rate,
        egress_rate=pod.egress_rate,
        staging_netns=staging_netns,
        route_metric=pod.id if pod.segment else 0,
    )
