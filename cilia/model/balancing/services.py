"""Parses a Kubernetes Service, including the extension ``spec.backends``, which lists backends in
clusters without Kubernetes.
"""

from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.contracts.announcements import BGP_CLASS, L2_CLASS
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.service_objects import ServiceSpec
from cilia.contracts.services import NODE_CLASS, ServiceType
from cilia.manifests.documents import Field, Mapping, read_each
from cilia.manifests.formats import Format
from cilia.manifests.objects import name_field
from cilia.model.balancing import annotations as names
from cilia.model.balancing.addresses import FAMILIES, family_of, read_address
from cilia.model.balancing.annotations import as_list, find_ipam_key, read_annotations
from cilia.model.balancing.backends import read_backends
from cilia.model.balancing.choices import read_lb_options
from cilia.model.balancing.fields import (
    forbid,
    limit,
    read_choice,
    read_label,
    read_labels,
    read_subdomain,
    refuse_repeats,
)
from cilia.model.balancing.ports import read_node_port, read_ports
from cilia.model.policy.language.selectors import kubernetes_key, read_label_value

MAX_ADDRESSES: Final = 1024
"""Maximum number of a Service's external addresses, and of its LoadBalancer addresses."""
MAX_PUBLIC_PORTS: Final = 32_768
"""Maximum product of a Service's ports and its external and LoadBalancer addresses. Each pair takes
two entries of cilia_frontends, and one Service may fill a quarter of that map.
"""
WITHHELD_CLASS: Final = "cilia.io/withheld"
"""The ``loadBalancerClass`` with which a Kubernetes Service is imported to get no address."""
CILIA_LB_CLASSES: Final = (L2_CLASS, BGP_CLASS)
"""Values of ``loadBalancerClass`` whose Services get addresses from pools, as in Cilium."""
_TYPES: Final = {each.value: each for each in ServiceType}
_LB_FIELDS: Final = ("loadBalancerIP", "loadBalancerClass", "allocateLoadBalancerNodePorts")
_FIELDS: Final = (
    *("type", "ports", "selector", "backends", "publishNotReadyAddresses"),
    *("clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy", "externalIPs", "loadBalancerSourceRanges"),
    *("internalTrafficPolicy", "externalTrafficPolicy", "healthCheckNodePort", "trafficDistribution"),
    *("sessionAffinity", "sessionAffinityConfig", *_LB_FIELDS),
)
HEADLESS = "None"


# Parses a Service's IP families and requested ClusterIPs, and checks that they are consistent.


class IpStack(NamedTuple):
    """A Service's IP families and ClusterIPs. The fields are those of
    :class:`~cilia.contracts.service_objects.ServiceSpec`.
    """

    families: tuple[int, ...]
    prefers_dual_stack: bool
    cluster_ips: tuple[str, ...]
    is_headless: bool

    def read_frontend(self, at: Field) -> str:
        """Read an external or LoadBalancer address, whose IP family the Service must allow."""
        address = read_address(at)
        if self.families and not self.prefers_dual_stack and family_of(address) not in self.families:
            at.refuse(f"the Service has only IPv{self.families[0]}; see spec.ipFamilies")
        return address


def read_ip_stack(spec: Mapping) -> IpStack:
    """Read ``clusterIP``, ``clusterIPs``, ``ipFamilies`` and ``ipFamilyPolicy``."""
    given = _read_cluster_ips(spec)
    is_headless = [each.value for each in given] == [HEADLESS]
    addresses = () if is_headless else tuple(map(read_address, given))
    refuse_repeats(spec, "clusterIPs", "family", map(family_of, addresses))
    named = spec.each("ipFamilies", lambda at: FAMILIES[at.one_of(tuple(FAMILIES))])
    refuse_repeats(spec, "ipFamilies", "family", named)
    for at, address, family in zip(given, addresses, named, strict=False):
        if family_of(address) != family:
            at.refuse(f"is not IPv{family}, the family at the same position in spec.ipFamilies")
    policy = spec.read(
        "ipFamilyPolicy", lambda at: at.one_of(("SingleStack", "PreferDualStack", "RequireDualStack")), ""
    )
    required = FAMILIES.values() if policy == "RequireDualStack" else ()
    families = tuple(dict.fromkeys((*named, *map(family_of, addresses), *required)))
    if policy == "SingleStack" and len(families) > 1:
        spec.require("ipFamilyPolicy").refuse("does not allow two IP families, but the Service specifies both")
    return IpStack(families, policy == "PreferDualStack", addresses, is_headless)


def _read_cluster_ips(spec: Mapping) -> list[Field]:
    first, given = spec.get("clusterIP"), spec.read("clusterIPs", Field.items, list[Field]())
    if first is None or not first.text():
        return given
    if given and given[0].value != first.value:
        given[0].refuse("must be the same as spec.clusterIP")
    return given or [first]


def guards_node_ports(spec: ServiceSpec) -> bool:
    """Return True if a Service has source ranges that apply to its NodePorts and host ports.

    A third-party load balancer sends its health checks, and often all traffic, from own addresses.
    """
    return bool(spec.balancing.source_ranges) and spec.balancer_class in ("", NODE_CLASS, WITHHELD_CLASS)


def read_service(body: Mapping, name: str, namespace: str) -> ServiceSpec:
    """Read a Service."""
    spec = body.only("apiVersion", "kind", "metadata", "spec", "status").require("spec").mapping()
    if spec.read("type", Field.text, "") == "ExternalName":
        spec.require("type").refuse("ExternalName is not supported: it is a DNS alias with no backends")
    read_label(name_field(body.at))
    kind = read_choice(spec.only(*_FIELDS), "type", _TYPES, ServiceType.CLUSTER_IP)
    annotations, stack, ports = read_annotations(body, names.SERVICE_KEYS), read_ip_stack(spec), read_ports(spec, kind)
    if not ports and not stack.is_headless:
        spec.require("ports").refuse("needs a port")
    spec.read("publishNotReadyAddresses", Field.boolean, False)  # only the EndpointSlice controller uses it
    limit(spec, "externalIPs", MAX_ADDRESSES)
    service = ServiceSpec(
        name=name,
        namespace=namespace,
        type=kind,
        ports=ports,
        labels=body.inner("metadata").read("labels", read_labels, {}),
        selector=spec.read("selector", read_labels, {}),
        backends=read_backends(spec),
        external_ips=spec.each("externalIPs", stack.read_frontend),
        health_port=spec.read("healthCheckNodePort", read_node_port, 0),
        balancing=read_lb_options(spec, annotations, ports),
        **stack._asdict(),
    )
    refuse_repeats(spec, "externalIPs", "address", service.external_ips)
    _refuse_unused_fields(service, spec, annotations)
    if kind is ServiceType.LOAD_BALANCER:
        service = _add_lb_fields(service, body, annotations, stack)
    addresses = len(service.external_ips) + len(service.balancer_ips)
    if len(ports) * addresses > MAX_PUBLIC_PORTS:
        reason = f"{len(ports):,} ports at {addresses:,} external addresses exceed {MAX_PUBLIC_PORTS:,} frontends"
        spec.require("ports").refuse(reason)
    return service


def _refuse_unused_fields(service: ServiceSpec, spec: Mapping, annotations: Mapping) -> None:
    """Reject fields that would have no effect, because the Service lacks that kind of frontend."""
    is_balancer, is_inner = service.type is ServiceType.LOAD_BALANCER, service.type is ServiceType.CLUSTER_IP
    if service.is_headless:
        reason = "is not allowed for a headless Service (clusterIP: None)"
        forbid(spec, ("externalIPs",) if is_inner else ("type",), reason)
        spec.each("ports", lambda port: forbid(port.mapping(), ("hostPort",), reason))
    if not is_balancer:
        forbid(spec, _LB_FIELDS, "needs type: LoadBalancer")
        forbid(annotations, names.IPAM_KEYS, "needs type: LoadBalancer")
    if not is_balancer and not service.external_ips:
        forbid(spec, ("loadBalancerSourceRanges",), "needs type: LoadBalancer, or externalIPs")
        forbid(annotations, (names.RANGES,), "needs type: LoadBalancer, or externalIPs")
    if is_inner and not service.external_ips and service.balancing.external_local:
        forbid(spec, ("externalTrafficPolicy",), "needs type: NodePort or LoadBalancer, or externalIPs")
    if not (is_balancer and service.balancing.external_local):
        forbid(spec, ("healthCheckNodePort",), "needs type: LoadBalancer and externalTrafficPolicy: Local")


def _add_lb_fields(service: ServiceSpec, body: Mapping, annotations: Mapping, stack: IpStack) -> ServiceSpec:
    spec = body.inner("spec")
    foreign = spec.read("loadBalancerClass", _read_lb_class, "")
    if foreign == NODE_CLASS:
        reason = f"is not allowed: the class {NODE_CLASS} (spec.loadBalancerClass) assigns the nodes' addresses"
        forbid(annotations, names.IPAM_KEYS, reason)
        if spec.read("loadBalancerIP", Field.text, ""):
            spec.require("loadBalancerIP").refuse(reason)
        given = []
    elif foreign:
        forbid(annotations, names.IPAM_KEYS, f"is not allowed: {foreign} (spec.loadBalancerClass) assigns the address")
        given = _status_ingresses(body)
    else:
        given = [spec.require("loadBalancerIP")] if spec.read("loadBalancerIP", Field.text, "") else []
        given += annotations.read(find_ipam_key(annotations, names.IPS), as_list, list[Field]())
    if len(given) > MAX_ADDRESSES:
        given[MAX_ADDRESSES].refuse(f"at most {MAX_ADDRESSES:,} addresses are allowed")
    sharing_key = find_ipam_key(annotations, names.SHARING_KEY)
    if sharing_key not in annotations:
        forbid(annotations, (names.SHARING_NAMESPACES,), f"needs {names.SHARING_KEY}")
    is_shared = not foreign and sharing_key in annotations
    namespaces = find_ipam_key(annotations, names.SHARING_NAMESPACES)
    shared = annotations.read(namespaces, as_list, list[Field]()) if is_shared else []
    is_own = foreign in ("", NODE_CLASS)
    previous = _status_ingresses(body) if body.at.document.is_imported and is_own else []
    return replace(
        service,
        balancer_class=foreign,
        balancer_ips=tuple(dict.fromkeys(read_each(given, stack.read_frontend))),
        former_ips=tuple(read_each(previous, stack.read_frontend)),
        pool=annotations.read(names.POOL, read_subdomain, ""),
        sharing_key=annotations.read(sharing_key, read_label_value, "") if is_shared else "",
        sharing_namespaces=tuple("*" if each.value == "*" else read_label(each) for each in shared if each.value),
        allocates_node_ports=spec.read("allocateLoadBalancerNodePorts", Field.boolean, True),
        node_selector=annotations.read(names.NODE_SELECTOR, _read_node_selector, "") if is_own else "",
    )


def _read_node_selector(at: Field) -> str:
    if text := at.text().strip():
        try:
            LabelSelector.parse(text)
        except ValueError:
            at.refuse("must be a label selector, such as role=edge or 'zone in (a,b)'")
    return text


def _read_lb_class(at: Field) -> str:
    return "" if at.value in CILIA_LB_CLASSES else kubernetes_key(at, at.text())[1]


def _status_ingresses(body: Mapping) -> list[Field]:
    return [each for each in body.inner("status").inner("loadBalancer").each("ingress", _read_ingress) if each]


def _read_ingress(at: Field) -> Field | None:
    """Return the address that a third-party load balancer assigned.

    Return None for ``ipMode: Proxy``, because traffic must then pass through that load balancer.
    """
    body = at.mapping()
    return None if body.read("ipMode", Field.text, "") == "Proxy" else body.get("ip")


FORMAT: Final = Format(read_service)
