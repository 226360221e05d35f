"""The Compose test step that follows the guide to gateways."""

from laboratory.wait import block_until
from tests.cluster.manual.test_guides import example
from tests.compose.application import shell, succeeds


def serve_gateway(cluster):
    """the host reaches the guide's gateway, also without agents, and after the proxies restart"""
    script = example("guides/gateway.md", "With Compose")
    name = cluster.compose("exec", "-T", "catalog", "hostname").strip()
    *_, response, address = shell(cluster, f"{script}echo $address").split()
    assert response == name
    request = f"address={address}; {script.splitlines()[-1]}"
    agents, proxies = ([f"{kind}{node}" for node in (1, 2, 3)] for kind in ("agent", "proxy"))
    before = list_replicas(cluster)
    cluster.compose("kill", *agents)
    shell(cluster, request)
    cluster.up("--no-deps", *agents)
    shell(cluster, script)
    assert list_replicas(cluster) == before
    cluster.compose("restart", "--no-deps", *proxies)
    block_until(lambda: len(list_replicas(cluster) - before) == 2 and succeeds(cluster, request))
    cluster.cilia("delete", "-f", "examples/gateway", "-f", "examples/services/catalog.yaml", "--wait")
    block_until(lambda: not list_replicas(cluster))


def list_replicas(cluster):
    return {each["name"] for each in cluster.json("endpoint", "list", "-A") if "cilium-gateway" in each["name"]}
