"""Parses the loadbalancer component's objects from YAML or JSON, including kubectl's output."""

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from cilia.balancing.backends import read_slice
from cilia.balancing.bgp.advertisement import read_advertisement
from cilia.balancing.bgp.instances import read_cluster_config, read_override
from cilia.balancing.bgp.peer_config import read_peer_config
from cilia.balancing.l2 import read_l2_policy
from cilia.balancing.pod_pools import read_pod_pool
from cilia.balancing.pools import read_pool
from cilia.balancing.redirects import read_redirect
from cilia.balancing.services import read_service
from cilia.contracts.announcement_objects import (
    ANNOUNCEMENT_KINDS,
    AdvertisementSpec,
    ClusterConfigSpec,
    L2PolicySpec,
    OverrideSpec,
    PeerConfigSpec,
)
from cilia.contracts.names import display_key
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import AnySpec, PoolSpec, ServiceObject, ServiceSpec, SliceSpec
from cilia.policy.language.documents import Field, Mapping
from cilia.policy.language.objects import check_namespace, list_objects, name_field, read_name, write_object
from cilia.policy.language.texts import read_documents

_CILIUM: Final = ("cilium.io/v2", "cilium.io/v2alpha1")
CLUSTER_KINDS: Final = (PoolSpec.kind, PodPoolSpec.kind, *ANNOUNCEMENT_KINDS)
"""Kinds without a namespace."""
KINDS: Final[dict[str, tuple[tuple[str, ...], Callable[[Mapping, str, str], AnySpec]]]] = {
    ServiceSpec.kind: (("v1",), read_service),
    SliceSpec.kind: (("discovery.k8s.io/v1",), read_slice),
    PoolSpec.kind: (_CILIUM, read_pool),
    L2PolicySpec.kind: (_CILIUM, read_l2_policy),
    ClusterConfigSpec.kind: (_CILIUM, read_cluster_config),
    PeerConfigSpec.kind: (_CILIUM, read_peer_config),
    AdvertisementSpec.kind: (_CILIUM, read_advertisement),
    OverrideSpec.kind: (_CILIUM, read_override),
    PodPoolSpec.kind: (_CILIUM, read_pod_pool),
    RedirectSpec.kind: (("cilium.io/v2",), read_redirect),
}
"""Kind -> its accepted API versions, and the function that parses it."""


def parse_objects(
    text: str,
    source: str = "",
    namespace: str = "default",
    *,
    is_imported: bool = False,
    warn: Callable[[str], None] = lambda _: None,
) -> list[ServiceObject]:
    """Parse one or more YAML or JSON documents. Each is an object or a List of objects.

    Args:
        source: Origin of the text, for messages.
        namespace: Namespace for objects that do not specify one.
        is_imported: The objects come from the Kubernetes API server.
        warn: Receives a warning for each field that has no effect and is not stored.

    Raises:
        BadPolicy: An object is invalid or is defined twice. Nothing should be applied.
    """
    check_namespace(namespace, source)
    parsed: dict[str, ServiceObject] = {}
    for document in read_documents(text, source or "services"):
        document.document.is_imported = is_imported
        for at in list_objects(document, KINDS):
            found = parse_object(at, namespace)
            if parsed.setdefault(found.spec.key, found) is not found:
                name_field(at).refuse(f"{display_key(found.spec.key)} is defined twice in the input")
        for warning in document.document.warnings:
            warn(warning)
    return list(parsed.values())


def parse_object(at: Field, default_namespace: str) -> ServiceObject:
    """Parse one object. Parsing the returned ``document`` again gives the same object.

    Raises:
        BadPolicy: The object is invalid.
    """
    at.document.name = ""
    body = at.mapping()
    kind = body.require("kind").one_of(tuple(KINDS))
    versions, read = KINDS[kind]
    body.require("apiVersion").one_of(versions)
    spec = read(body, *read_name(body, "" if kind in CLUSTER_KINDS else default_namespace))
    spec = replace(spec, is_imported=at.document.is_imported)
    keeps_status = isinstance(spec, ServiceSpec) and bool(spec.balancer_class)
    return ServiceObject(spec, write_object(at, spec.namespace, keeps_status=keeps_status))
