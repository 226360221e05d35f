"""Builds a gateway's Service and workload, with the names that Cilium gives them."""

from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from cilia.contracts.gateway_routes import Pairs
from cilia.contracts.gateways import GATEWAY_ANNOTATION
from cilia.manifests.documents import Document, Field, Value
from cilia.manifests.errors import BadPolicy
from cilia.manifests.objects import write_json
from cilia.model.balancing.services import read_service
from cilia.model.gateway.resolution.state import State

HIDDEN_CLIENTS: Final = (
    "with externalTrafficPolicy: Cluster, the gateway may see a node's address instead of the client's"
)
_NO_WORDS: Final = str.maketrans("013ae", "ghkmt")


def shorten(name: str, *, allows_dots: bool = False) -> str:
    """Return a name that is valid for a Service or, with dots, as a label's value."""
    plain = name if allows_dots else name.replace(".", "-")
    if plain == name and len(name) <= 63:
        return name
    return f"{plain[:52]}-{sha256(name.encode()).hexdigest()[:10].translate(_NO_WORDS)}"


def build_port(name: str, number: int, protocol: str = "TCP") -> dict[str, Value]:
    """Return a port of a Service."""
    return {"name": name, "port": number, "protocol": protocol, "targetPort": number}


def build_service(gateway: str, spec: dict[str, Value], labels: Pairs, annotations: Pairs) -> tuple[str, str]:
    """Return a valid Service as JSON, and a problem if some input had to be left out.

    The caller must then serve nothing. The Service still exists, so that it keeps its address.
    """
    namespace, _, name = gateway.partition("/")
    kept: dict[str, Value] = {**dict(annotations), GATEWAY_ANNOTATION: gateway}
    metadata: dict[str, Value] = {"name": name, "namespace": namespace, "labels": dict(labels), "annotations": kept}
    if spec["type"] == "ClusterIP":
        spec = {key: value for key, value in spec.items() if key != "externalTrafficPolicy"}
    body: dict[str, Value] = {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}
    problem = ""
    while True:
        try:
            read_service(Field(Document(""), "", body).mapping(), name, namespace)
        except BadPolicy as error:
            problem = problem or f"its Service would be invalid: {error.without_place}"
            if kept.pop(error.path.removeprefix("metadata.annotations[").removesuffix("]"), None) is not None:
                continue
            if error.path.startswith("metadata.labels"):
                del metadata["labels"]
                continue
            if body["spec"] is spec:
                body["spec"] = {"type": spec["type"], "ports": [build_port("closed", 80)]}
                continue
        return write_json(body), problem


def finish_workload(state: State, gateway: str) -> None:
    """Write a gateway's workload with all its secrets."""
    if drafts := state.drafts.values.get(gateway):
        draft = max(drafts, key=lambda each: (each.is_imported, each.source))
        state.workloads.add(gateway, replace(draft, secrets=tuple(sorted(state.wanted_secrets.get(gateway)))))
