"""Converts Kubernetes Services into documents for the loadbalancer component. No I/O.

The API server has already accepted them, and pods depend on their ClusterIPs. Unsupported parts are
therefore omitted and reported, whereas ``cilia service apply`` would reject the entire Service.
"""

import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from cilia.contracts.announcements import DEFAULT_CLASS
from cilia.contracts.gateways import GATEWAY_ANNOTATION
from cilia.contracts.services import NODE_CLASS, Algorithm, Forwarding, NodeIpam, ServiceType
from cilia.manifests.objects import write_json
from cilia.model.allocation.networks import ALL_NETWORKS
from cilia.model.balancing import annotations as names
from cilia.model.balancing.addresses import FAMILIES, family_of
from cilia.model.balancing.services import CILIA_LB_CLASSES, WITHHELD_CLASS
from cilia.model.policy.language.warnings import describe_unused_annotations
from services.kubernetes.api.objects import Part
from services.kubernetes.api.resources import SERVICES
from services.kubernetes.imports.objects import (
    Balancer,
    FullMetadata,
    ImportedObject,
    Ingress,
    Rank,
    Status,
    write_document,
)

HEADLESS: Final = "service.kubernetes.io/headless"
"""The label of a headless Service's slices. Like kube-proxy, Cilia balances no Service with it."""
OTHER_PROXY: Final = "service.kubernetes.io/service-proxy-name"
"""The label of Services and slices that another service proxy handles."""
SATISFIED: Final = "cilium.io/IPAMRequestSatisfied"
"""Condition of a service whose status has addresses from a pool; Cilium sets the same one."""
SOURCE: Final = "cilia.io/gateway-source"
"""Annotation of a gateway's objects, with the key of its Gateway or Ingress."""
APPLIED: Final = "cilia.io/last-applied"
"""Annotation of a gateway's objects, with the manifest that Cilia has last merged into them."""
OF_GATEWAYS: Final = (GATEWAY_ANNOTATION, SOURCE, APPLIED)


class _Port(Part, frozen=True, omit_defaults=True):
    port: int
    name: str = ""
    protocol: str = "TCP"
    target_port: int | str = 0
    node_port: int = 0
    app_protocol: str | None = None


class _Spec(Part, frozen=True, omit_defaults=True):
    """The spec fields that Cilia uses. The API server has already applied ``ipFamilyPolicy``."""

    type: str = ServiceType.CLUSTER_IP.value
    ports: tuple[_Port, ...] = ()
    selector: dict[str, str] | None = None
    cluster_ip: str = msgspec.field(default="", name="clusterIP")
    cluster_ips: tuple[str, ...] = msgspec.field(default=(), name="clusterIPs")
    ip_families: tuple[str, ...] = ()
    external_ips: tuple[str, ...] = msgspec.field(default=(), name="externalIPs")
    internal_traffic_policy: str | None = None
    external_traffic_policy: str | None = None
    health_check_node_port: int = 0
    traffic_distribution: str | None = None
    session_affinity: str | None = None
    session_affinity_config: object = None
    load_balancer_ip: str | None = msgspec.field(default=None, name="loadBalancerIP")
    load_balancer_class: str | None = None
    load_balancer_source_ranges: tuple[str, ...] = ()
    allocate_load_balancer_node_ports: bool | None = None

    def has_family(self, address: str) -> bool:
        """Return True if an address is in the Service's families. kube-proxy also ignores
        others.
        """
        return not self.ip_families or family_of(address) in map(FAMILIES.get, self.ip_families)


class _Service(Part, frozen=True):
    metadata: FullMetadata
    spec: _Spec = _Spec()
    status: Status = Status()


_SERVICE_DECODER: Final = msgspec.json.Decoder(_Service)


def read_service(
    text: Raw | bytes | str,
    defaults: Mapping[str, str] | None = None,
    *,
    has_gateways: bool = False,
    beside_cilium: bool = False,
    node_ipam: NodeIpam = NodeIpam.DISABLED,
) -> ImportedObject:
    """Read a Service.

    Args:
        defaults: Annotations that it gets if it is reachable from outside and lacks them.
        has_gateways: Keep ``appProtocol``, which only gateways use.
        beside_cilium: Cilium allocates the LoadBalancer addresses, so Cilia takes only those.
        node_ipam: Decides whether a LoadBalancer without a class gets the addresses of nodes.
    """
    found = _SERVICE_DECODER.decode(text)
    if node_ipam is NodeIpam.DEFAULT and found.spec.type == ServiceType.LOAD_BALANCER:
        found = replace(
            found, spec=replace(found.spec, load_balancer_class=found.spec.load_balancer_class or NODE_CLASS)
        )
    about, spec = found.metadata, found.spec
    is_headless, is_balancer = spec.cluster_ip == "None", spec.type == ServiceType.LOAD_BALANCER
    if spec.type == "ExternalName" or OTHER_PROXY in about.labels or (HEADLESS in about.labels and not is_headless):
        return ImportedObject(about.without_labels, "", found.status)
    omissions = tuple(_describe_unsupported(found))
    if not has_gateways:
        spec = replace(spec, ports=tuple(replace(each, app_protocol=None) for each in spec.ports))
    if not spec.ports and not is_headless:
        return ImportedObject(about.without_labels, "", found.status, omissions=omissions)
    spec = _with_external_ips(spec, () if is_headless else tuple(filter(spec.has_family, spec.external_ips)))
    ingress = tuple(each for each in found.status.load_balancer.ingress if each.ip and spec.has_family(each.ip))
    foreign = _third_party_class(found) if is_balancer else None
    is_on_nodes = is_balancer and spec.load_balancer_class == NODE_CLASS
    if beside_cilium and is_balancer and not (foreign or is_on_nodes):
        about, spec = _requesting(about, ingress), replace(spec, load_balancer_ip=None)
        foreign = None if ingress else WITHHELD_CLASS
    if foreign or is_on_nodes or not is_balancer:
        spec = replace(spec, load_balancer_class=NODE_CLASS if is_on_nodes else foreign, load_balancer_ip=None)
    heeded = _effective_annotations(is_balancer=is_balancer, is_foreign=bool(foreign), is_on_nodes=is_on_nodes)
    annotations = {key: value for key, value in about.annotations.items() if key in heeded and value.strip()}
    if defaults and (spec.external_ips or spec.type != ServiceType.CLUSTER_IP):
        annotations = {**defaults, **annotations}
    status = {"loadBalancer": Balancer(ingress)} if foreign else None
    document = write_document(SERVICES, about, about.labels, annotations, spec=spec, status=status)
    rank = Rank.USUAL if foreign or not is_balancer else Rank.HOLDER if ingress else Rank.BALANCER
    return ImportedObject(
        about.without_labels, document, found.status, rank, omissions, is_foreign=bool(foreign), is_on_nodes=is_on_nodes
    )


def default_annotations(forwarding: Forwarding, algorithm: Algorithm) -> dict[str, str]:
    """Return the annotations that stand for the cluster's defaults; none for the built-in ones."""
    chosen = {names.FORWARDING: forwarding.value, names.ALGORITHM: algorithm.value}
    return {key: value for key, value in chosen.items() if value not in (Forwarding.SNAT, Algorithm.RANDOM)}


def request_text(found: ImportedObject) -> str:
    """Return the text to send for an object: its document, plus any pool addresses in its
    status.
    """
    if found.rank is not Rank.HOLDER:
        return found.document
    spec = _SERVICE_DECODER.decode(found.document).spec
    ingress = [{"ip": each.ip} for each in found.status.load_balancer.ingress if each.ip and spec.has_family(each.ip)]
    return write_json(json.loads(found.document) | {"status": {"loadBalancer": {"ingress": ingress}}})


def reduce_service(document: str) -> str:
    """Reduce a Service's document to the fields that Kubernetes has allocated and validated.

    The result has none of its annotations, external IPs or LoadBalancer addresses. If source ranges
    guarded its NodePorts, those are closed to external clients, because the ranges may be invalid.
    """
    found = _SERVICE_DECODER.decode(document)
    spec, status, annotations = _with_external_ips(found.spec, ()), None, dict[str, str]()
    if spec.type == ServiceType.LOAD_BALANCER:
        has_ranges = spec.load_balancer_source_ranges or names.RANGES in found.metadata.annotations
        if has_ranges and spec.load_balancer_class in (None, *CILIA_LB_CLASSES, NODE_CLASS, WITHHELD_CLASS):
            annotations = {names.RANGES: ",".join(ALL_NETWORKS), names.RANGES_POLICY: "deny"}
        spec = replace(spec, load_balancer_class=WITHHELD_CLASS, load_balancer_ip=None, load_balancer_source_ranges=())
        status = {"loadBalancer": Balancer()}
    return write_document(SERVICES, found.metadata, found.metadata.labels, annotations, spec=spec, status=status)


def _requesting(about: FullMetadata, ingress: Iterable[Ingress]) -> FullMetadata:
    """Return metadata that requests exactly the addresses of a Service's status."""
    others = {key: value for key, value in about.annotations.items() if key != names.OLD_IPAM_NAMES[names.IPS]}
    return replace(about, annotations=others | {names.IPS: ",".join(each.ip for each in ingress)})


def _with_external_ips(spec: _Spec, addresses: tuple[str, ...]) -> _Spec:
    is_reachable = addresses or spec.type != ServiceType.CLUSTER_IP
    policy = spec.external_traffic_policy if is_reachable else None
    return replace(spec, external_ips=tuple(dict.fromkeys(addresses)), external_traffic_policy=policy)


def _third_party_class(found: _Service) -> str | None:
    if given := found.spec.load_balancer_class:
        return None if given in (*CILIA_LB_CLASSES, NODE_CLASS) else given
    return DEFAULT_CLASS if found.status.load_balancer.ingress and not found.status.condition(SATISFIED) else None


def _effective_annotations(*, is_balancer: bool, is_foreign: bool, is_on_nodes: bool) -> Collection[str]:
    """Return the annotations that have an effect; charts put them on services of any type."""
    known = {*names.SERVICE_KEYS, *([names.RANGES] if is_balancer else [])}
    if not is_on_nodes:
        known.remove(names.NODE_SELECTOR)
    uses_pools = is_balancer and not (is_foreign or is_on_nodes)
    return known if uses_pools else known.difference(names.IPAM_KEYS, names.OLD_IPAM_NAMES.values())


def _describe_unsupported(found: _Service) -> Iterator[str]:
    given = {key: value for key, value in found.metadata.annotations.items() if key not in OF_GATEWAYS}
    is_own = found.spec.type == ServiceType.LOAD_BALANCER and not _third_party_class(found)
    uses_nodes = is_own and found.spec.load_balancer_class == NODE_CLASS
    if uses_nodes and found.spec.load_balancer_ip:
        yield "spec.loadBalancerIP has no effect, because the Service gets the nodes' addresses"
    used = names.used_annotations(given, uses_pools=is_own and not uses_nodes, uses_nodes=uses_nodes)
    yield from describe_unused_annotations(given, used)
