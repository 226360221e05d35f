"""Reports which ports and annotations of a Service will work after a migration from Cilium.

Like ``cilia-kubernetes``, it removes the unsupported parts and then parses the rest.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from cilia.contracts.migration import MigrationFinding, Support
from cilia.contracts.service_objects import PoolSpec, ServiceSpec
from cilia.contracts.services import NODE_CLASS
from cilia.manifests.documents import Field, Value
from cilia.migration.annotations import Result
from cilia.migration.fields import child, list_at, mapping_at, source_of, subject_of, text_at, values_at
from cilia.migration.parsed import parse_valid
from cilia.migration.workloads import settings_in
from cilia.model.allocation.capture import describe_ungranted, find_ungranted
from cilia.model.allocation.catalog import BalancerPool
from cilia.model.balancing.annotations import RANGES, used_annotations
from cilia.model.balancing.parse import parse_object
from cilia.model.balancing.services import CILIA_LB_CLASSES, guards_node_ports
from cilia.model.policy.language.warnings import is_cilium_annotation
from cilia.runtime.net.spans import Span

_OTHER_PROXY: Final = "service.kubernetes.io/service-proxy-name"


def check_service(at: Field) -> Iterator[Result]:
    """Yield the results for a Service's ports and annotations.

    Raises:
        BadPolicy: The parser rejects the remaining parts.
    """
    chosen = text_at(at, "spec", "loadBalancerClass")
    if _is_ignored(at):
        return
    if chosen.startswith("io.cilium/") and chosen not in (*CILIA_LB_CLASSES, NODE_CLASS):
        yield Support.UNSUPPORTED, f"it gets no address, because Cilia does not serve the class {chosen}", at
    for port in list_at(at, "spec", "ports"):
        if text_at(port, "protocol") == "SCTP" and text_at(at, "spec", "clusterIP") != "None":
            number = child(port, "port").value
            yield Support.DIFFERENT, f"port {number}/SCTP serves pods and external clients, but not the nodes", port
    given = mapping_at(at, "metadata", "annotations")
    texts, used = _read_annotations(at)
    readable = used_annotations(texts, uses_pools=True, uses_nodes=True)
    for key in filter(is_cilium_annotation, given):
        if key not in readable and texts[key]:
            yield Support.UNSUPPORTED, f"the annotation {key} has no effect", given[key]
        elif key not in used:
            yield Support.UNCHANGED, f"the annotation {key} has no effect here, as in Cilium", given[key]
    spec = _parse_served(at, "default")
    if spec and guards_node_ports(spec) and spec.allocates_node_ports:
        text = "its source ranges also guard its NodePorts, unless a third-party load balancer gives it its address"
        yield Support.DIFFERENT, text, at
    for key in sorted(used):
        yield Support.UNCHANGED, f"the annotation {key} is supported", given[key]


def check_external_ips(objects: Sequence[Field], values: Mapping[str, Any]) -> Iterator[MigrationFinding]:
    """Yield a finding for each Service with external IPs that will not serve pods and nodes."""
    specs = (each.spec for _, each in parse_valid(objects, (PoolSpec.kind,), parse_object))
    pools = [BalancerPool.of(each) for each in specs if isinstance(each, PoolSpec)]
    listed = [*map(Span.of, settings_in(values, "loadbalancer").get("external_networks", ()))]
    for at, spec in list_services(objects):
        if addresses := find_ungranted(replace(spec, is_imported=True), pools, listed):
            yield MigrationFinding(Support.DIFFERENT, subject_of(at), describe_ungranted(addresses), source_of(at))


def list_services(objects: Sequence[Field]) -> list[tuple[Field, ServiceSpec]]:
    """Return the valid Services, as Cilia would serve them."""
    return [(at, spec) for at, spec in parse_valid(objects, (ServiceSpec.kind,), _parse_served) if spec]


def _is_ignored(at: Field) -> bool:
    return text_at(at, "spec", "type") == "ExternalName" or _OTHER_PROXY in mapping_at(at, "metadata", "labels")


def _read_annotations(at: Field) -> tuple[dict[str, str], set[str]]:
    """Return a Service's annotations, and the keys of those that have an effect."""
    kind, chosen = text_at(at, "spec", "type"), text_at(at, "spec", "loadBalancerClass")
    given = mapping_at(at, "metadata", "annotations")
    texts = {key: "" if each.value is None else str(each.value) for key, each in given.items()}
    uses_pools = kind == "LoadBalancer" and chosen in ("", *CILIA_LB_CLASSES)
    used = used_annotations(
        texts, uses_pools=uses_pools, uses_nodes=kind == "LoadBalancer" and chosen in ("", NODE_CLASS)
    )
    return texts, set(used)


def _parse_served(at: Field, namespace: str) -> ServiceSpec | None:
    ports: list[Value] = [each.value for each in list_at(at, "spec", "ports")]
    if not ports or _is_ignored(at):
        return None
    kind, (texts, used) = text_at(at, "spec", "type"), _read_annotations(at)
    spec = {key: each.value for key, each in mapping_at(at, "spec").items()} | {"ports": ports}
    if kind != "LoadBalancer" or text_at(at, "spec", "loadBalancerClass") == NODE_CLASS:
        spec.pop("loadBalancerIP", None)
    kept = used | ({RANGES} if kind == "LoadBalancer" and texts.get(RANGES) else set())
    metadata = {key: each.value for key, each in mapping_at(at, "metadata").items()}
    metadata["annotations"] = {key: texts[key] for key in kept}
    body: Value = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": metadata,
        "spec": spec,
        "status": values_at(at, "status"),
    }
    parsed = parse_object(Field(at.document, at.path, body), namespace).spec
    return parsed if isinstance(parsed, ServiceSpec) else None
