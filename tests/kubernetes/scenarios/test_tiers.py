"""ClusterNetworkPolicies around a NetworkPolicy, with a CRD that is installed after Cilia."""

import pytest

from laboratory.cluster_policies import ALL_PODS, KIND, cluster_policy, ingress, pods
from laboratory.kubernetes.gateway_api import definition
from laboratory.wait import block_until
from tests.kubernetes.scenarios.manifests import admit, of_app, pod
from tests.kubernetes.scenarios.namespace import TIMEOUT
from tests.kubernetes.scenarios.traffic import is_kept_from, reaches

pytestmark = pytest.mark.timeout(900)


def test_admin_tier_precedes_network_policy_which_precedes_baseline(cluster, namespace):
    crd = definition(KIND, "v1alpha2")
    if crd["metadata"]["name"] not in cluster.kubectl("get", "crd", "-o", "name"):
        cluster.apply(crd)
    cluster.kubectl("wait", "--for=condition=Established", f"crd/{crd['metadata']['name']}", TIMEOUT)
    client, web = namespace.start(pod("client", "node1"), pod("web", "node2"))
    subject = {"namespaces": {"matchLabels": {"kubernetes.io/metadata.name": namespace.name}}}

    def enforce(tier, *rules, condition="InForce"):
        cluster.apply(cluster_policy(tier.lower(), *rules, tier=tier, subject=subject))
        cluster.kubectl("wait", f"--for=condition={condition}", f"{KIND}/{tier.lower()}", TIMEOUT)

    try:
        enforce("Baseline", ingress("Deny", ALL_PODS))
        assert is_kept_from(client, web)
        namespace.apply(admit("web", of_app("client")))
        block_until(lambda: reaches(client, web))
        enforce("Admin", ingress("Deny", pods("client"), {"destinationNamedPort": "http"}))
        assert is_kept_from(client, web)
        enforce("Admin", ingress("Pass", pods("client")), ingress("Deny", ALL_PODS))
        assert reaches(client, web)
        enforce("Admin", ingress("Pass", pods("not a label")), condition="Valid=False")
        block_until(lambda: is_kept_from(client, web))
    finally:
        cluster.kubectl("delete", KIND, "admin", "baseline", "--ignore-not-found")
    block_until(lambda: reaches(client, web))
