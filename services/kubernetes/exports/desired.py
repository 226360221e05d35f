"""Builds CiliumEndpoint, CiliumIdentity and CiliumNode objects from Cilia's state. No I/O."""

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Final

import msgspec
from msgspec import Raw, Struct

from cilia.contracts.ids import Identity
from cilia.contracts.labels import DEFAULT_SOURCE, NAMESPACE, Label, cluster_in
from cilia.contracts.mesh import cluster_of
from cilia.contracts.tables import Endpoint, EndpointKey, IdentityRow, Node
from services.kubernetes.api.objects import Metadata
from services.kubernetes.workloads.pods import Pod

Body = dict[str, Any]
"""An object without kind, name and version."""

MANAGER: Final = "cilia.io/exported"
"""The label of exported objects. Objects without it, such as Cilium's, are never changed."""
_CONTENT_FIELDS: Final = ("spec", "status", "security-labels")


class ExportedObject(Struct, frozen=True, gc=False):
    """The cached state of an object in the API server.

    Attributes:
        digest: A hash of the fields that Cilia writes; empty if Cilia did not export the object.
    """

    metadata: Metadata
    digest: bytes


def read_exported(text: Raw) -> ExportedObject:
    """Extract the metadata and the digest from an object's JSON."""
    body = msgspec.json.decode(text, type=Body)
    is_exported = MANAGER in body["metadata"].get("labels", {})
    return ExportedObject(msgspec.convert(body["metadata"], Metadata), digest_of(body) if is_exported else b"")


def digest_of(body: Body) -> bytes:
    """Return a hash of the fields that Cilia writes, independent of their order."""
    fields = [*map(body["metadata"].get, ("labels", "ownerReferences")), *map(body.get, _CONTENT_FIELDS)]
    return blake2b(msgspec.json.encode(fields, order="sorted"), digest_size=16).digest()


def _metadata(labels: Mapping[str, str], *owners: tuple[str, str, str]) -> Body:
    """Return metadata. Kubernetes deletes the object together with its owner (kind, name, UID)."""
    references = [{"apiVersion": "v1", "kind": kind, "name": name, "uid": uid} for kind, name, uid in owners]
    return {"labels": {**labels, MANAGER: "true"}} | ({"ownerReferences": references} if references else {})


def endpoint_key(_: EndpointKey, row: Endpoint) -> str:
    """Return an endpoint's key in the export store; empty for an endpoint of a remote cluster.

    The key includes the node, because a pod that is recreated elsewhere may briefly have two rows.
    """
    return "" if cluster_of(row.node) else f"{row.node}/{row.namespace}/{row.name}"


def identity_key(number: Identity, row: IdentityRow) -> str:
    """Return an identity's key in the export store; empty for an identity of a remote cluster."""
    return "" if cluster_in(row.labels) else str(number)


def endpoint_object(endpoint: Endpoint, pod: Pod, identity: IdentityRow, node: Node) -> Body:
    """Return a pod's CiliumEndpoint."""
    addresses = {family: address for family, address in (("ipv4", endpoint.ipv4), ("ipv6", endpoint.ipv6)) if address}
    ports = [
        {"name": name, "protocol": protocol.upper(), "port": port} for name, protocol, port in endpoint.named_ports
    ]
    names = {
        "k8s-namespace": endpoint.namespace,
        "k8s-pod-name": endpoint.name,
        "pod-name": f"{endpoint.namespace}/{endpoint.name}",
    }
    status = {
        "id": endpoint.id,
        "state": "ready",
        "external-identifiers": names,
        "identity": {"id": endpoint.identity, "labels": identity.labels},
        "networking": {"addressing": [addresses], "node": node.ipv4},
        "named-ports": ports,
        "service-account": pod.service_account,
    }
    return {"metadata": _metadata(dict(pod.labels), ("Pod", endpoint.name, pod.uid)), "status": status}


def identity_object(identity: IdentityRow) -> Body | None:
    """Return the CiliumIdentity of pods; None for an identity of prefixes or nodes."""
    labels = {f"{source}:{key}": value for source, key, value in map(Label.parse, identity.labels)}
    namespace = labels.get(f"{DEFAULT_SOURCE}:{NAMESPACE}")
    return None if namespace is None else {"metadata": _metadata({NAMESPACE: namespace}), "security-labels": labels}


def node_object(node: Node, uid: str, labels: Mapping[str, str]) -> Body:
    """Return the CiliumNode of a registered node, given its Kubernetes Node's UID and labels."""
    addresses = [{"type": "InternalIP", "ip": each} for each in (node.ipv4, node.ipv6) if each]
    addresses += [{"type": "CiliumInternalIP", "ip": each} for each in node.gateways]
    spec = {"addresses": addresses, "ipam": {"podCIDRs": node.pod_cidrs}}
    return {"metadata": _metadata(labels, ("Node", node.in_kubernetes, uid)), "spec": spec}
