"""The migration check converts node IPAM and external ClusterIPs, and reports what is lost."""

from tests.unit.cli.commands.test_migrate_check import Check, failing, manifest
from tests.unit.cli.commands.test_migrate_values import converted

PLAIN = "kubeProxyReplacement: true\n"
NODE_IPAM = "nodeIPAM: {enabled: true}\ndefaultLBServiceIPAM: nodeipam\n"
SERVICE = """\
apiVersion: v1
kind: Service
metadata: {name: a, annotations: {io.cilium.nodeipam/match-node-labels: edge}}
spec: {type: LoadBalancer, ports: [{port: PORT}], loadBalancerClass: io.cilium/node, loadBalancerIP: 192.0.2.1}
"""
ADVERTISEMENT = manifest(
    "CiliumBGPAdvertisement",
    "{advertisements: [{advertisementType: Service, service: {addresses: [ClusterIP]}, selector: {}}]}",
)


def test_node_ipam_values_are_converted() -> None:
    found = converted(NODE_IPAM + "ingressController: {enabled: true, service: {loadBalancerClass: io.cilium/node}}")
    assert (found.values["nodeIPAM"], found.values["defaultLBServiceIPAM"]) == ({"enabled": True}, "nodeipam")
    assert found.values["ingressController"]["service"]["loadBalancerClass"] == "io.cilium/node"
    for text in ("defaultLBServiceIPAM: nodeipam", "defaultLBServiceIPAM: none"):
        assert converted(text).findings["defaultLBServiceIPAM"].support == "unsupported"


def test_service_on_node_addresses_fails_the_check_only_for_a_reserved_port(check: Check) -> None:
    assert not failing(check({"values.yaml": PLAIN + NODE_IPAM, "a.yaml": SERVICE.replace("PORT", "80")}))
    (problem,) = failing(check({"a.yaml": SERVICE.replace("PORT", "22")}))
    assert "22 is reserved for the nodes" in problem


def test_advertised_cluster_ips_fail_the_check_unless_they_are_exposed(check: Check) -> None:
    (problem,) = failing(check({"values.yaml": PLAIN, "a.yaml": ADVERTISEMENT}))
    assert "bpf.lbExternalClusterIP" in problem
    exposed = PLAIN + "bpf: {lbExternalClusterIP: true}"
    assert not failing(check({"values.yaml": exposed}))
    assert converted(exposed).values["agent"]["settings"]["balancer.external_cluster_ips"] is True


def test_external_ips_and_guarded_node_ports_are_reported_as_different(check: Check) -> None:
    spec = "{type: LoadBalancer, ports: [{port: 80}], externalIPs: [192.0.2.7], loadBalancerSourceRanges: [10.0.0.0/8]}"
    pool = manifest("CiliumLoadBalancerIPPool", "{blocks: [{cidr: 192.0.2.0/24}]}")

    def differences(files: dict[str, str]) -> str:
        return " ".join(each.detail for each in check(files).findings if each.support == "different")

    found = differences({"a.yaml": manifest("Service", spec, "v1")})
    assert "only clients outside the cluster are served at 192.0.2.7" in found
    assert "source ranges also guard its NodePorts" in found
    assert "192.0.2.7" not in differences({"pool.yaml": pool})
