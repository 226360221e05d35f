"""Builds permissive CRDs of Gateway API, and small objects in the namespace ``shop``."""

from cilia.contracts.kinds import KINDS
from laboratory.kubernetes.fake_api.storage import Json

OPEN: Json = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}


def definition(name: str, *versions: str, status: Json = OPEN) -> Json:
    """Return a CRD that accepts any spec. Only the first version is served."""
    kind, versions = KINDS[name], versions or ("v1",)
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": OPEN, "status": status}}}
    common = {"schema": schema, "subresources": {"status": {}}}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {
            "name": f"{kind.plural}.{kind.group}",
            "annotations": {"api-approved.kubernetes.io": "unapproved"},
        },
        "spec": {
            "group": kind.group,
            "names": {"kind": name, "plural": kind.plural},
            "scope": "Namespaced" if kind.is_namespaced else "Cluster",
            "versions": [
                {"name": each, "served": each == versions[0], "storage": each == versions[0], **common}
                for each in versions
            ],
        },
    }


def build(kind: str, name: str = "web", **spec: object) -> Json:
    """Return an object at its newest version."""
    metadata = {"name": name, **({"namespace": "shop"} if KINDS[kind].is_namespaced else {})}
    return {"apiVersion": KINDS[kind].versions[0], "kind": kind, "metadata": metadata, "spec": spec}


def gateway(name: str = "web", *ports: int, **spec: object) -> Json:
    """Return a Gateway of the class ``cilium`` with HTTP listeners, by default on port 80."""
    listeners = [{"name": f"http-{port}", "port": port, "protocol": "HTTP"} for port in ports or (80,)]
    return build("Gateway", name, **{"gatewayClassName": "cilium", "listeners": listeners, **spec})


def route(name: str = "web", *parents: str) -> Json:
    """Return an HTTPRoute to the Service ``web``, by default of the Gateway ``web``."""
    references = [{"name": each} for each in parents or ("web",)]
    return build("HTTPRoute", name, parentRefs=references, rules=[{"backendRefs": [{"name": "web", "port": 80}]}])


def ingress(name: str = "web", of_class: str = "cilium") -> Json:
    """Return an Ingress that sends all requests to the Service ``web``."""
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    return build("Ingress", name, ingressClassName=of_class, defaultBackend=backend)
