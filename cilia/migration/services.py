"""Reports which ports and annotations of a Service will work after a migration from Cilium.

Like ``cilia-kubernetes``, it removes the unsupported parts and then parses the rest.
"""

from collections.abc import Iterator
from typing import Final

from cilia.balancing.annotations import RANGES, used_annotations
from cilia.balancing.parse import parse_object
from cilia.balancing.services import CILIA_LB_CLASSES
from cilia.contracts.migration import Support
from cilia.migration.annotations import Result
from cilia.migration.fields import child, list_at, mapping_at, text_at
from cilia.policy.language.documents import Field, Value
from cilia.policy.language.warnings import is_cilium_annotation

_OTHER_PROXY: Final = "service.kubernetes.io/service-proxy-name"


def check_service(at: Field) -> Iterator[Result]:
    """Yield the results for a Service's ports and annotations.

    Raises:
        BadPolicy: The parser rejects the remaining parts.
    """
    kind, chosen = text_at(at, "spec", "type"), text_at(at, "spec", "loadBalancerClass")
    if kind == "ExternalName" or _OTHER_PROXY in mapping_at(at, "metadata", "labels"):
        return
    if chosen.startswith("io.cilium/") and chosen not in CILIA_LB_CLASSES:
        yield Support.UNSUPPORTED, f"it gets no address, because Cilia does not serve the class {chosen}", at
    ports: list[Value] = []
    for port in list_at(at, "spec", "ports"):
        if text_at(port, "protocol") != "SCTP":
            ports.append(port.value)
        elif text_at(at, "spec", "clusterIP") != "None":
            yield (
                Support.UNSUPPORTED,
                f"port {child(port, 'port').value}/SCTP is not load-balanced, because only TCP and UDP are supported",
                port,
            )
    given = mapping_at(at, "metadata", "annotations")
    texts = {key: "" if each.value is None else str(each.value) for key, each in given.items()}
    used = used_annotations(texts, uses_pools=kind == "LoadBalancer" and chosen in ("", *CILIA_LB_CLASSES))
    readable = used_annotations(texts, uses_pools=True)
    for key in filter(is_cilium_annotation, given):
        if key not in readable and texts[key]:
            yield Support.UNSUPPORTED, f"the annotation {key} has no effect", given[key]
        elif key not in used:
            yield Support.UNCHANGED, f"the annotation {key} has no effect here, as in Cilium", given[key]
    spec = {key: each.value for key, each in mapping_at(at, "spec").items()} | {"ports": ports}
    if kind != "LoadBalancer":
        spec.pop("loadBalancerIP", None)
    kept = used | ({RANGES} if kind == "LoadBalancer" and texts.get(RANGES) else set())
    metadata = {key: each.value for key, each in mapping_at(at, "metadata").items()}
    metadata["annotations"] = {key: texts[key] for key in kept}
    if ports:
        body: Value = {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}
        parse_object(Field(at.document, at.path, body), "default")
    for key in sorted(used):
        yield Support.UNCHANGED, f"the annotation {key} is supported", given[key]
