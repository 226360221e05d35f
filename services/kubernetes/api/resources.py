"""Kubernetes resource kinds and their URL paths."""

from dataclasses import dataclass
from typing import Final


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


NAMESPACES: Final = Resource("v1", "Namespace", "namespaces")
PODS: Final = Resource("v1", "Pod", "pods")
NODES: Final = Resource("v1", "Node", "nodes")
SERVICES: Final = Resource("v1", "Service", "services")
SECRETS: Final = Resource("v1", "Secret", "secrets")
EVENTS: Final = Resource("v1", "Event", "events")
ENDPOINT_SLICES: Final = Resource("discovery.k8s.io/v1", "EndpointSlice", "endpointslices")
NETWORK_POLICIES: Final = Resource("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies")
DEFINITIONS: Final = Resource("apiextensions.k8s.io/v1", "CustomResourceDefinition", "customresourcedefinitions")

CILIUM_POLICIES: Final = Resource("cilium.io/v2", "CiliumNetworkPolicy", "ciliumnetworkpolicies")
CLUSTERWIDE_POLICIES: Final = Resource(
    "cilium.io/v2", "CiliumClusterwideNetworkPolicy", "ciliumclusterwidenetworkpolicies"
)
CIDR_GROUPS: Final = Resource("cilium.io/v2", "CiliumCIDRGroup", "ciliumcidrgroups")
BALANCER_POOLS: Final = Resource("cilium.io/v2", "CiliumLoadBalancerIPPool", "ciliumloadbalancerippools")
ANNOUNCEMENT_RESOURCES: Final = (
    Resource("cilium.io/v2alpha1", "CiliumL2AnnouncementPolicy", "ciliuml2announcementpolicies"),
    Resource("cilium.io/v2", "CiliumBGPClusterConfig", "ciliumbgpclusterconfigs"),
    Resource("cilium.io/v2", "CiliumBGPPeerConfig", "ciliumbgppeerconfigs"),
    Resource("cilium.io/v2", "CiliumBGPAdvertisement", "ciliumbgpadvertisements"),
    Resource("cilium.io/v2", "CiliumBGPNodeConfigOverride", "ciliumbgpnodeconfigoverrides"),
)
POD_POOLS: Final = Resource("cilium.io/v2alpha1", "CiliumPodIPPool", "ciliumpodippools")
REDIRECTS: Final = Resource("cilium.io/v2", "CiliumLocalRedirectPolicy", "ciliumlocalredirectpolicies")
CILIUM_ENDPOINTS: Final = Resource("cilium.io/v2", "CiliumEndpoint", "ciliumendpoints")
CILIUM_IDENTITIES: Final = Resource("cilium.io/v2", "CiliumIdentity", "ciliumidentities")
CILIUM_NODES: Final = Resource("cilium.io/v2", "CiliumNode", "ciliumnodes")
