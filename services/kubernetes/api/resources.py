"""Kubernetes resource kinds and their URL paths."""

from dataclasses import dataclass
from typing import Final

from cilia.contracts.kinds import KINDS


@dataclass(frozen=True, slots=True)
class Resource:
    """A kind of objects at one version of its API."""

    api_version: str
    kind: str
    plural: str

    def path(self, key: str = "/", subresource: str = "") -> str:
        """Return the URL path for ``namespace/name``, or for the collection if the name is
        empty.
        """
        namespace, _, name = key.rpartition("/")
        root = "apis" if "/" in self.api_version else "api"
        parts = (root, self.api_version, namespace and f"namespaces/{namespace}", self.plural, name, subresource)
        return "/" + "/".join(filter(None, parts))


IMPORTED: Final = {
    name: Resource(kind.versions[0], name, kind.plural) for name, kind in KINDS.items() if kind.is_imported
}
"""The resources that Cilia imports, by kind."""
SERVICES: Final = IMPORTED["Service"]
ENDPOINT_SLICES: Final = IMPORTED["EndpointSlice"]
NAMESPACES: Final = Resource("v1", "Namespace", "namespaces")
PODS: Final = Resource("v1", "Pod", "pods")
NODES: Final = Resource("v1", "Node", "nodes")
SECRETS: Final = Resource("v1", "Secret", "secrets")
CONFIG_MAPS: Final = Resource("v1", "ConfigMap", "configmaps")
DEPLOYMENTS: Final = Resource("apps/v1", "Deployment", "deployments")
CLUSTER_ROLES: Final = Resource("rbac.authorization.k8s.io/v1", "ClusterRole", "clusterroles")
EVENTS: Final = Resource("v1", "Event", "events")
DEFINITIONS: Final = Resource("apiextensions.k8s.io/v1", "CustomResourceDefinition", "customresourcedefinitions")

NODE_CONFIGS: Final = tuple(
    Resource(f"cilium.io/{version}", "CiliumNodeConfig", "ciliumnodeconfigs") for version in ("v2", "v2alpha1")
)
CILIUM_ENDPOINTS: Final = Resource("cilium.io/v2", "CiliumEndpoint", "ciliumendpoints")
CILIUM_IDENTITIES: Final = Resource("cilium.io/v2", "CiliumIdentity", "ciliumidentities")
CILIUM_NODES: Final = Resource("cilium.io/v2", "CiliumNode", "ciliumnodes")
