"""Computes the stages of an endpoint's lifecycle, and what to restore after a restart. No I/O.

::

    create   record -+-> link, programs ----+-> slot, cilia_endpoints, ipcache -> policy enforced
                     +-> row, identity -----+
    delete   cilia_endpoints, ipcache -> link, flows -> row withdrawn -> address, record

The record on disk is written first and removed last, so an endpoint without a record has no kernel
state. All packets of a pod are dropped until its policy slot is programmed.
"""

from collections.abc import Mapping
from enum import Enum, auto

from cilia.contracts.agent import CreateEndpoint, EndpointState, LabelEndpoint
from cilia.contracts.ids import EndpointId
from cilia.contracts.labels import DEFAULT_SOURCE, SERVICE_ACCOUNT, Label, parse_labels, split_workload, workload
from cilia.errors import Unavailable
from services.agent.endpoint.store import Pod
from services.agent.endpoint.veth import PodLink
from services.agent.errors import ExistsOtherwise, NameTaken
from services.agent.node.pool import Addresses


class Restoration(Enum):
    """Treatment of a recorded endpoint by a restarted agent."""

    KEEP = auto()
    """The link is there: what is in force stays in force."""
    CONNECT = auto()
    """The link is gone: make it anew if the pod is still there."""
    DISCONNECT = auto()
    """A former agent had begun to disconnect it, or its namespace went with a reboot: what has its
    path now is another pod's.
    """


def restoration(pod: Pod, ifindex: int, boot: str) -> Restoration:
    """Decide what becomes of a recorded endpoint.

    Args:
        ifindex: Index of the device that has the name of its host's end; 0: none.
        boot: The machine's present boot.
    """
    if pod.disconnecting or pod.boot not in ("", boot):
        return Restoration.DISCONNECT
    return Restoration.KEEP if ifindex and ifindex == pod.ifindex else Restoration.CONNECT


def state_of(pod: Pod, *, in_force: bool) -> EndpointState:
    """Return an endpoint's state.

    Args:
        in_force: Some policy of its identity is in force.
    """
    if pod.disconnecting:
        return EndpointState.DISCONNECTING
    if not pod.identity:
        return EndpointState.WAITING_FOR_IDENTITY
    return EndpointState.READY if in_force else EndpointState.WAITING_FOR_POLICY


def security_labels(
    namespace: str, labels: Mapping[str, str], namespace_labels: Mapping[str, str], service_account: str = ""
) -> tuple[str, ...]:
    """Return the security labels of a pod, sorted.

    Raises:
        BadLabel: A label is none.
    """
    account = {Label(DEFAULT_SOURCE, SERVICE_ACCOUNT, service_account)} if service_account else set()
    found = tuple(sorted(map(str, workload(namespace, labels, namespace_labels) | account)))
    parse_labels(found)
    return found


def patch_labels(pod: Pod, request: LabelEndpoint) -> tuple[str, ...]:
    """Return the security labels of a pod after a change of some.

    Raises:
        BadLabel: A label is none.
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
    """Return the record of an endpoint that is to be."""
    return Pod(
        id=endpoint,
        namespace=request.namespace,
        name=request.name,
        netns=request.netns,
        interface=request.interface,
        host_interface=host_interface(endpoint),
        mac=mac,
        ipv4=addresses.ipv4,
        ipv6=addresses.ipv6,
        gateway=gateways.ipv4 if addresses.ipv4 else "",
        gateway_ipv6=gateways.ipv6 if addresses.ipv6 else "",
        labels=labels,
        named_ports=request.named_ports,
        netns_cookie=netns_cookie,
        boot=boot,
        attachment=request.attachment,
        ingress_rate=request.ingress_rate,
        egress_rate=request.egress_rate,
        uid=request.uid,
        host_ports=request.host_ports,
        aliases=request.aliases,
        owner=request.owner,
    )


def key_of(request: CreateEndpoint) -> str:
    """Return the key of the endpoint that a request wants."""
    return request.attachment or f"{request.namespace}/{request.name}"


def check_repeated(pod: Pod, request: CreateEndpoint) -> None:
    """Make sure that a request means an endpoint that has its name already.

    Raises:
        Unavailable: The former one of that name isn't gone yet.
        NameTaken: It is another pod.
        ExistsOtherwise: It is this pod, which isn't as the request wants it.
    """
    if pod.disconnecting:
        raise Unavailable("identity", f"the previous endpoint {pod.full_name} is still being removed")
    if pod.netns != request.netns or pod.interface != request.interface or pod.uid != request.uid:
        raise NameTaken(pod.key, pod.netns)
    if not set(request.addresses) <= set(pod.addresses):
        raise ExistsOtherwise(pod.key, "addresses", ",".join(filter(None, pod.addresses)))
    wanted = security_labels(request.namespace, request.labels, request.namespace_labels)
    if wanted != pod.labels and not pod.attachment:  # a runtime tells its container's labels afterwards
        own, _ = split_workload(pod.labels)
        raise ExistsOtherwise(pod.key, "labels", ",".join(map("=".join, own.items())))


def pending_step(pod: Pod) -> str:
    """Name the step that a creation which gave up was waiting for."""
    return f"applying the policy of identity {pod.identity}" if pod.identity else "setting up the link and identity"


def link_of(pod: Pod, mtu_bytes: int, staging_netns: str = "") -> PodLink:
    """Return how a pod is connected."""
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
    )
